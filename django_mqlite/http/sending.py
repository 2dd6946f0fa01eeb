"""Store the messages of a Send in a queue, or copy them into the subscriptions of a topic."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from .. import timing
from ..exceptions import DuplicateConflict, QueueNotFound, TopicNotFound
from ..message import Draft, MessageOptions
from ..tracing import has_provider
from ..utils.validation import checked_text
from ..verbs.enqueue import new_messages_of
from ..verbs.routing import Publication, routes_of
from .limits import BULK, MAX_FILTER_SECONDS, check_copies

if TYPE_CHECKING:
    from .verbs import Context


class Postponed(Exception):
    """A request would hold up the writer, and has written nothing.

    The caller runs `prepare` in another thread and repeats the request. Without `prepare`, it
    repeats the request in a transaction of its own.
    """

    def __init__(self, prepare: Callable[[], None] | None = None) -> None:
        super().__init__()
        self.prepare = prepare


def store(
    context: "Context", name: str, drafts: Sequence[Draft], common: MessageOptions
) -> list[Any]:
    """Return for each draft its message, its last copy, a DuplicateConflict or None.

    Raises the DuplicateConflict of a single draft, and Postponed if the context shares the writer.
    """
    find_routes = partial(routes_of, context.messages.connection, checked_text(name, "queue"))
    # Most names are queues, but a trace would show the attempt to enqueue to a topic as an error.
    routes = find_routes() if context.publication or has_provider() else []
    if not routes:
        try:
            stored = _enqueue(context, name, drafts, common)
        except QueueNotFound:
            if not (routes := find_routes()):
                raise
    if routes:
        stored = _publish(context, name, routes, drafts, common)
    if len(stored) == 1 and isinstance(stored[0], DuplicateConflict):
        raise stored[0]
    return stored


def _enqueue(
    context: "Context", queue: str, drafts: Sequence[Draft], common: MessageOptions
) -> list[Any]:
    if len(drafts) == 1:
        (draft,) = drafts
        return [context.messages.enqueue(queue, draft.data, **{**common, **draft.options})]
    return list(context.messages.enqueue_many(queue, drafts, **common))


def _publish(
    context: "Context",
    topic: str,
    routes: Sequence[Any],
    drafts: Sequence[Draft],
    common: MessageOptions,
) -> list[Any]:
    publication = context.publication or Publication(drafts, max_seconds=MAX_FILTER_SECONDS)
    context.publication = publication
    messages = new_messages_of(topic, drafts, common)
    if lacking := publication.lacking(routes):
        evaluate = partial(publication.evaluate, lacking, messages, timing.now_ms())
        if context.shares_writer:
            raise Postponed(evaluate)
        evaluate()
    matched = [publication.matched_by(route) for route in routes]
    count = sum(map(len, matched))
    sizes = [len(message.body) + len(message.properties or "") for message in messages]
    check_copies(count, (sizes[index] for indexes in matched for index in indexes))
    if count > BULK and context.shares_writer:
        raise Postponed
    try:
        copies = context.messages.publish_many(topic, publication, **common)
    except TopicNotFound:
        raise QueueNotFound(topic) from None
    return [_last_copy(batch) for batch in copies]


def _last_copy(copies: Sequence[Any]) -> Any:
    """Return the last copy that was stored; without one, a conflict or None."""
    stored = [copy for copy in copies if not isinstance(copy, DuplicateConflict)]
    return (stored or copies or [None])[-1]

"""Copy messages to the subscriptions of a topic."""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ..exceptions import DuplicateConflict, TopicNotFound
from ..queue.sending.enqueue import instance_of, instance_or_conflict
from ..queue.sending.enqueue_rows import size_of, store_one, store_one_or_conflict
from ..queue.support.base import MessageT, checked_connection
from ..queue.support.decorator import operation
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..transactions.outages import allow_time_for
from ..types import NewMessage
from .match_counts import count_publishes
from .routing import Publication, routes_of
from .store import topics_store

T = TypeVar("T")


def publish(using: str, model: type[MessageT], topic: str, message: NewMessage) -> list[MessageT]:
    (copies,) = _store_copies(using, topic, [message], Publication([message]), store_one)
    notify_after_commit(checked_connection(using))
    return [instance_of(model, using, new, result) for new, result in copies]


def publish_many(
    using: str, model: type[MessageT], topic: str, messages: Sequence[NewMessage], items: object
) -> list[list[MessageT | DuplicateConflict]]:
    """Store the copies of the messages. Their `items` may have the results of the filters."""
    publication = items if isinstance(items, Publication) else Publication(messages)
    copies = _store_copies(using, topic, messages, publication, store_one_or_conflict)
    notify_after_commit(checked_connection(using))
    return [[instance_or_conflict(model, using, *copy) for copy in batch] for batch in copies]


@operation(retries=True)
def _store_copies(
    using: str,
    topic: str,
    messages: Sequence[NewMessage],
    publication: Publication,
    store: Callable[[Any, NewMessage, int], T],
) -> list[list[tuple[NewMessage, T]]]:
    """Store the copies of each message in one transaction; return them with their results.

    Filters run between two transactions, so other writers do not wait for them. Nothing is read
    before the first: on SQLite, a caller's transaction that has read cannot wait for the lock.
    """
    while True:
        with write_transaction(using) as (connection, now):
            if not (routes := routes_of(connection, topic)):
                raise TopicNotFound(topic, topics_store(connection).topic_names())
            if not (lacking := publication.lacking(routes)):
                queues = publication.queues(routes)
                count_publishes(connection, routes, queues, now=now)
                pairs = list(zip(messages, queues, strict=True))
                allow_time_for(connection, sum(size_of(m) * len(names) for m, names in pairs))
                copies = ([m._replace(queue=name) for name in names] for m, names in pairs)
                return [[(new, store(connection, new, now)) for new in b] for b in copies]
        publication.evaluate(lacking, messages, now)

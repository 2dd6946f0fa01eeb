"""Copy messages to the subscriptions of a topic."""

from collections.abc import Callable, Iterable, Sequence
from secrets import token_hex
from typing import Any, TypeVar, Unpack

from ..exceptions import DuplicateConflict, TopicNotFound
from ..message import MessageOptions
from ..queue.sending.destination import prepare_destination
from ..queue.sending.enqueue import EnqueueOperations, checked_message, instance_of, new_messages_of
from ..queue.sending.enqueue_rows import size_of, store_one, store_one_or_conflict
from ..queue.support.base import MessageT
from ..queue.support.decorator import async_twin, operation
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..transactions.outages import allow_time_for
from ..types import NewMessage
from ..utils.tracing import current_trace
from ..utils.validation import checked_text
from .match_counts import count_publishes
from .routing import Publication, routes_of
from .store import topics_store

T = TypeVar("T")


class PublishOperations(EnqueueOperations[MessageT]):
    @operation(sends=True)
    def publish(self, topic: str, data: Any, **options: Unpack[MessageOptions]) -> list[MessageT]:
        """Copy a message atomically to each subscription of `topic` whose filter matches.

        The copies share their `message_id`, which is generated if you pass none, and each has its
        own `id`. Returns [] if no filter matches. A filter that fails is logged and does not match.
        Raises TopicNotFound, ValueError if a filter takes too long, and the errors of enqueue().
        """
        topic = checked_text(topic, "topic")
        if options.get("message_id") is None:
            options["message_id"] = token_hex(16)
        message = checked_message(topic, data, options, current_trace(), self._runs_middleware)
        prepare_destination(self)
        (copies,) = self._store_copies(topic, [message], Publication([message]), store_one)
        notify_after_commit(self.connection)
        return [instance_of(self.model, self.database, new, result) for new, result in copies]

    apublish = async_twin(publish)

    @operation(sends=True)
    def publish_many(
        self, topic: str, items: Iterable[Any], **common: Unpack[MessageOptions]
    ) -> list[list[MessageT | DuplicateConflict]]:
        """Publish many messages to `topic` atomically; return the copies of each.

        The items are those of enqueue_many(). Copies are sorted by the name of their queue. They
        have a `message_id` only if you pass one, so a queue with a deduplication window recognizes
        equal data. A copy whose key was used with different data is not stored: the result contains
        a DuplicateConflict in its place. Raises the errors of publish().
        """
        topic = checked_text(topic, "topic")
        messages = new_messages_of(topic, items, common, middleware=self._runs_middleware)
        publication = items if isinstance(items, Publication) else Publication(messages)
        prepare_destination(self)
        copies = self._store_copies(topic, messages, publication, store_one_or_conflict)
        notify_after_commit(self.connection)
        using = self.database
        return [[self._instance_or_conflict(using, *copy) for copy in batch] for batch in copies]

    apublish_many = async_twin(publish_many)

    @operation(retries=True)
    def _store_copies(
        self,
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
            with write_transaction(self.database) as (connection, now):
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

"""Subscribe to and unsubscribe from topics."""

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import queue_config
from ..exceptions import NameConflict
from ..queue.queues import delete_messages, delete_without_scan, lock_queue
from ..queue.support.base import M, Operations
from ..queue.support.decorator import async_twin, operation
from ..store import for_connection
from ..transactions import write_transaction
from ..utils.validation import checked_name, checked_text
from .filters import MAX_FILTER, check_filter
from .store import topics_store


class TopicOperations(Operations[M]):
    @operation
    def subscribe(
        self,
        topic: str,
        subscription: str,
        *,
        filter: str | None = "",
        expression: str = "",
        **options: Any,
    ) -> M:
        """Copy messages that are published to `topic` into the queue `subscription`.

        `filter` is a CEL expression over the message's properties; '' matches every message, and
        None keeps the filter of a subscription that exists. `expression` is what the filter was
        translated from, if it was, and is only kept for display.
        `options` configure the queue, as in MQLITE['QUEUES']. A queue of kind "subscription" that
        belongs to no topic is used with its messages and configuration. Subscribing again only
        replaces the filter. In both cases, options are refused.

        In a filter, size() counts the bytes of a text and length() its characters, and
        `member(properties, 'country')` is null if the property is missing. Loops cannot be nested;
        use `in` instead: `subject_parts.exists(part, part in ['eu', 'ch'])`. Other writers do not
        wait while filters run, unless publish() is called inside a transaction on SQLite.

        Raises NameConflict if one of the names is taken, and ValueError for an invalid name or
        filter; nothing is stored in either case.
        """
        topic = checked_name(topic)
        subscription = checked_name(subscription)
        if filter is not None:
            check_filter(filter, translated=bool(expression))
        expression = checked_text(expression, "expression", min_length=0, max_length=MAX_FILTER)
        config = queue_config(options, f"subscription {subscription!r}", kind="subscription")
        with write_transaction(self.database) as (connection, now):
            store = for_connection(connection)
            store.queues.lock_configuration()
            if not _has_queue(connection, topic, subscription):
                store.queues.declare_queue(subscription, config, now=now)
            elif options:
                raise ValueError(
                    f"The queue of subscription {subscription!r} exists, and subscribing only sets "
                    "the filter: change the queue's options with Queue.objects.configure()."
                )
            topics_store(connection).subscribe(
                topic, subscription, filter=filter, expression=expression, now=now
            )
        return self.get(subscription=subscription)

    asubscribe = async_twin(subscribe)

    @operation(retries=True)
    def unsubscribe(self, subscription: str) -> bool:
        """Delete the subscription and its queue with all messages; return False if neither exists.

        The messages are deleted in batches, each in its own transaction. An interrupted call
        leaves a queue without a subscription; call it again to delete the rest. If another program
        subscribes the queue meanwhile, it is kept with the rest of its messages.
        """
        subscription = checked_text(subscription, "subscription")
        with write_transaction(self.database) as (connection, _):
            existed = topics_store(connection).unsubscribe(subscription)
        delete_messages(self.database, subscription, kind="subscription")
        if delete_without_scan(self.database, subscription, kind="subscription"):
            return True
        with write_transaction(self.database) as (connection, _):
            store = for_connection(connection)
            lock_queue(connection, subscription)
            if store.queues.topic_of(subscription) is None:
                existed |= store.queues.delete_queue(subscription, kind="subscription")
        return existed

    aunsubscribe = async_twin(unsubscribe)


def _has_queue(connection: BaseDatabaseWrapper, topic: str, subscription: str) -> bool:
    """Return whether the subscription's queue exists; raise NameConflict if a name is taken."""
    store = for_connection(connection)
    current = store.queues.topic_of(subscription)
    if current == topic:
        return True
    if current is not None:
        raise NameConflict(subscription, f"a subscription of topic {current!r}")
    if subscription == topic:
        raise NameConflict(subscription, "the topic itself")
    owners = {name: store.queues.name_owner(name) for name in (subscription, topic)}
    for name, allowed_owner in ((subscription, "a subscription"), (topic, "a topic")):
        if (owner := owners[name]) is not None and owner != allowed_owner:
            raise NameConflict(name, owner)
    return owners[subscription] is not None

"""Subscribe to and unsubscribe from topics."""

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import queue_config
from ..exceptions import NameConflict
from ..queue.queues import check_only_own_messages, delete_messages, delete_without_scan, lock_queue
from ..store import for_connection
from ..transactions import write_transaction
from ..utils.validation import checked_text
from .filters import MAX_FILTER, check_filter
from .store import topics_store


def subscribe(
    using: str, topic: str, subscription: str, options: Any, *, filter: str | None, expression: str
) -> None:
    if filter is not None:
        check_filter(filter, translated=bool(expression))
    expression = checked_text(expression, "expression", min_length=0, max_length=MAX_FILTER)
    config = queue_config(options, f"subscription {subscription!r}", kind="subscription")
    with write_transaction(using) as (connection, now):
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


def unsubscribe(using: str, subscription: str) -> bool:
    check_only_own_messages(using, subscription)
    with write_transaction(using) as (connection, _):
        existed = topics_store(connection).unsubscribe(subscription)
    delete_messages(using, subscription, kind="subscription")
    if delete_without_scan(using, subscription, kind="subscription"):
        return True
    with write_transaction(using) as (connection, _):
        store = for_connection(connection)
        lock_queue(connection, subscription)
        if store.queues.topic_of(subscription) is None:
            existed |= store.queues.delete_queue(subscription, kind="subscription")
    return existed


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

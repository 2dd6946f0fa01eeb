"""Create, configure and delete queues."""

import math
from collections.abc import Mapping
from dataclasses import asdict, replace
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import check_consistent, declared_config, get_settings, queue_columns
from ..exceptions import NameConflict, QueueNotDeletable, QueueNotFound
from ..extensions.app_hooks import celery_hooks
from ..extensions.tasks import queue_settings, required_queues
from ..limits.state import QueueLimits
from ..migrations._lock_waits import read_timeouts, waits_of_queue_change, with_brief_waits
from ..store import for_connection
from ..tenants.conditions import has_properties
from ..tenants.schemas import SCHEMA, current_schema
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import OrderingMode, QueueConfig, State
from ..utils.engines import engine_of
from ..utils.foreign_code import get_logger
from ..utils.validation import checked_choice, checked_name
from .support.base import checked_connection, get_model
from .support.batches import repeat_step, within_bytes

logger = get_logger("django_mqlite")

KINDS = ("queue", "subscription")


def configure(using: str, name: str, options: Mapping[str, Any]) -> None:
    change_columns(using, name, queue_columns(options, f"queue {name!r}"))


def change_columns(using: str, name: str, columns: Mapping[str, Any]) -> None:
    """Change these fields of the queue's QueueConfig, and keep the others."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        _lock_for_change(connection, name, columns)
        config = store.queues.queue_config(name)
        if config is None:
            raise QueueNotFound(name, store.queues.queue_names())
        _declare(connection, name, replace(config, **columns), now=now)


def create_or_configure(using: str, name: str, kind: str, options: Mapping[str, Any]) -> None:
    checked_choice(kind, "kind", KINDS)
    columns = queue_columns(options, f"queue {name!r}")
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        _lock_for_change(connection, name, columns)
        _check_owner(connection, name, kind)
        config = store.queues.queue_config(name) or QueueConfig(kind=kind)
        _declare(connection, name, replace(config, **columns), now=now)


def delete_queue(using: str, name: str, *, everything: bool) -> bool:
    check_deletable(using, name, everything=everything)
    delete_messages(using, name, kind="queue", keep_work=not everything)
    if delete_without_scan(using, name, kind="queue"):
        return True
    with write_transaction(using) as (connection, _):
        lock_queue(connection, name)
        _check_without_work(connection, name, everything)
        return for_connection(connection).queues.delete_queue(name, kind="queue")


def check_deletable(using: str, name: str, *, everything: bool) -> None:
    """Raise QueueNotDeletable if delete_queue() would. Reads only."""
    if name in get_settings().queues:
        raise QueueNotDeletable(
            name,
            "it is declared in MQLITE['QUEUES'], and `migrate` would create it again; remove "
            "the declaration first",
        )
    if setting := queue_settings().get(name):
        raise QueueNotDeletable(
            name,
            f"it is in {setting}, and `migrate` would create it again; remove it there first",
        )
    connection = checked_connection(using)
    if for_connection(connection).queues.name_owner(name) == "a subscription":
        raise QueueNotDeletable(name, "it belongs to a subscription; unsubscribe it instead")
    check_only_own_messages(using, name)
    _check_without_work(connection, name, everything)


def check_only_own_messages(using: str, name: str) -> None:
    """Raise QueueNotDeletable inside a tenant of django-tenants if others have messages there."""
    if (schema := current_schema()) is None:
        return
    messages = get_model("Message").unscoped.using(using).filter(queue=name)
    others = messages.exclude(*has_properties("properties", {SCHEMA: schema}))
    if any(others.filter(state=state).exists() for state in State):  # each state has its index
        raise QueueNotDeletable(name, "it has work of other tenants; use the public schema")


def sync(using: str) -> list[str]:
    with write_transaction(using) as (connection, now):
        for_connection(connection).schema.write_schema_token(now=now)
    declared = get_settings().queues
    existing = for_connection(connection).queues.queue_names()
    missing = required_queues() - declared.keys() - set(existing)
    configs = {**declared, **{name: declared_config(name, {}, "") for name in sorted(missing)}}
    return [name for name, config in configs.items() if declare(using, name, config)]


def create_if_missing(using: str, name: str) -> None:
    """Create the queue with its declared options, unless a queue or a topic has the name."""
    with write_transaction(using) as (connection, _):
        if for_connection(connection).queues.name_owner(name) is None:
            declare(using, name, get_settings().queues.get(name) or declared_config(name, {}, ""))


def declare(using: str, name: str, config: QueueConfig) -> bool:
    """Create the queue or change its row to `config`; return whether anything was written."""
    name = checked_name(name)
    with write_transaction(using) as (connection, now):
        if for_connection(connection).queues.queue_config(name) == config:
            return False  # without the lock, which waits for other changes
        _lock_for_change(connection, name, asdict(config))
        _check_owner(connection, name, config.kind)
        return _declare(connection, name, config, now=now)


def _check_owner(connection: BaseDatabaseWrapper, name: str, kind: str) -> None:
    owner = for_connection(connection).queues.name_owner(name)
    if owner not in (None, f"a {kind}"):
        raise NameConflict(name, owner)


def _check_without_work(connection: BaseDatabaseWrapper, name: str, everything: bool) -> None:
    if not everything and for_connection(connection).queues.has_work(name):
        raise QueueNotDeletable(
            name, "it has unfinished messages or dead letters, which only `everything` deletes"
        )


def delete_messages(using: str, name: str, *, kind: str, keep_work: bool = False) -> None:
    """Delete the messages of a queue of this kind in batches, unless `keep_work` finds some.

    A queue that is subscribed to a topic is not touched.
    """

    def step(size: int) -> int:
        with write_transaction(using) as (connection, _):
            store = for_connection(connection)
            config = store.queues.queue_config(name)
            if config is None or config.kind != kind or store.queues.topic_of(name) is not None:
                return 0
            if keep_work:
                lock_queue(connection, name)
            if keep_work and store.queues.has_work(name):
                return 0
            celery_hooks().before_deleting_queue(using, name)
            ids = store.queues.first_ids(name, limit=size)
            store.queues.empty_queue(name, limit=(limit := len(within_bytes(using, ids))))
            return size if limit < len(ids) else limit

    repeat_step(using, step)


def delete_without_scan(using: str, name: str, *, kind: str) -> bool:
    """Delete an unused queue of a SQLite file; return False if it needs the ordinary deletion.

    Foreign keys are turned off meanwhile, because the cascade would read all messages under the
    write lock. Inside the caller's transaction, SQLite keeps them on.
    """
    connection = connections[using]
    store = for_connection(connection)
    if engine_of(connection).uses_http or not connection.get_autocommit():
        return False
    # Changing the pragma can abort the query of an open iterator(), unless the engine reads ahead.
    if not hasattr(connection.connection, "read_ahead") or not store.queues.can_delete_unused():
        return False
    try:
        if not connection.disable_constraint_checking():
            return False
        with write_transaction(using):
            return store.queues.delete_unused(name, kind=kind)
    finally:
        connection.enable_constraint_checking()


def lock_queue(connection: BaseDatabaseWrapper, name: str) -> None:
    """Wait for open transactions that have enqueued, but delay new ones by at most 3 s.

    The connection's own timeouts limit the whole wait.
    """
    if connection.vendor != "postgresql":  # the write lock is held
        return
    own = read_timeouts(connection)
    with_brief_waits(
        connection,
        partial(for_connection(connection).queues.lock_queue, name),
        waits=waits_of_queue_change(),
        limit=min(own.lock or math.inf, own.statement or math.inf),
        on_wait=partial(logger.warning, "queue %s is in use; waiting for open transactions", name),
    )


def _lock_for_change(
    connection: BaseDatabaseWrapper, name: str, columns: Mapping[str, Any]
) -> None:
    """Acquire both locks together, so that other queues can be created between two attempts."""
    queues = for_connection(connection).queues
    current = queues.queue_config(name)
    if current and _sender_rules(current) != _sender_rules(replace(current, **columns)):
        lock_queue(connection, name)
    else:
        queues.lock_configuration()


def _declare(connection: BaseDatabaseWrapper, name: str, config: QueueConfig, *, now: int) -> bool:
    """Write the queue's row, unless it has messages that rely on another ordering mode."""
    check_consistent(config, f"queue {name!r}")
    store = for_connection(connection)
    current = store.queues.queue_config(name)
    if current is not None and _sender_rules(current) != _sender_rules(config):
        store.queues.lock_queue(name)
    ordered = store.queues.ordering(name)
    if ordered is not None:
        mode, has_messages = ordered
        strict = OrderingMode.STRICT_FIFO
        if has_messages and (mode == strict) != (config.ordering_mode == strict):
            raise ImproperlyConfigured(
                f"Queue {name!r} is {mode} and has messages in that order: it can become "
                f"{config.ordering_mode} when it is empty."
            )
    locked = store.limits.lock(name, now=now)  # waits for claims
    is_written = store.queues.declare_queue(name, config, now=now)
    if is_written and locked is not None:
        _apply_limits(connection, name, locked[1], now=now)
    if is_written:
        notify_after_commit(connection)
    return is_written


def _sender_rules(config: QueueConfig) -> tuple[str, bool]:
    """Return the options that must not change under an open transaction that has enqueued."""
    return config.ordering_mode, config.dedup_window_ms > 0


def _apply_limits(
    connection: BaseDatabaseWrapper, name: str, old: QueueLimits, *, now: int
) -> None:
    """Apply changed limits to the waiting messages."""
    store = for_connection(connection)
    new = store.limits.options_of(name, now=now) or old
    if new.quota.rates != old.quota.rates:
        store.limits.replace_bucket(name, old.quota)
    if new.keys != old.keys:
        store.turns.apply_options(name, now=now)
    if new.keys and not old.keys:
        store.turns.start_turns(name)
    elif new.keys and old.keys and new.keys.longest_period_ms > old.keys.longest_period_ms:
        store.key_rules.keep_starts(name, longer_ms=new.keys.longest_period_ms)

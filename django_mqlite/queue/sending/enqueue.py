"""Prepare the database that new work goes to, enqueue messages, and make a scheduled one due."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.db import connections, router
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...conf import get_settings
from ...exceptions import DuplicateConflict
from ...extensions import features
from ...extensions.tasks import required_queues
from ...handlers.middleware import with_middleware_properties, with_shared_scope
from ...message import OPTIONS, Draft, MessageOptions, new_message
from ...routers import PIN_DATABASE, workers_alias
from ...store import for_connection
from ...store.base.rows import MessageRow, Stored
from ...transactions import write_lock, write_transaction
from ...transactions.migrate_runs import migrate_phase, migrate_runs, refuse_real_database
from ...transactions.notifier import notify_after_commit
from ...transactions.outages import LARGE_WRITE, allow_time_for
from ...types import NewMessage
from ...utils.foreign_code import get_logger, safe_repr
from ...utils.tracing import current_trace, with_trace
from ...utils.validation import suggestion
from ..support.base import (
    DatabaseManager,
    checked_connection,
    duplicate_of,
    from_rows,
    from_stored,
)
from ..support.decorator import operation
from .costs import check_costs
from .enqueue_rows import (
    Duplicate,
    check_rules,
    store_in_one_statement,
    store_many,
    store_unless_duplicate,
)
from .names import with_stored_names
lazy from .. import queues, workers

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite")

CHECK_INTERVAL_MS = 3_600_000
"""The time between two checks of a database for workers, and the period that each one covers."""

_checked_at: dict[tuple[str, str], int] = {}


@operation(retries=True)
def store_message[MessageT: Message](
    using: str, model: type[MessageT], new: NewMessage
) -> MessageT:
    """Store a message that is already encoded, because encoding may consume an iterator."""
    if new.unique_key is None and new.limit_key is None and new.size <= LARGE_WRITE:
        with write_lock(using) as (connection, now):
            stored = _insert(connection, new, now)
    else:  # further statements lock its keys, or extend the timeouts
        with write_transaction(using) as (connection, now):
            allow_time_for(connection, new.size)
            stored = store_in_one_statement(connection, new, now=now)
    if stored is None:
        return _store_unless_duplicate(using, model, new)
    if stored.is_awaited:
        notify_after_commit(connection)
    return from_stored(model, connection.alias, new, stored)


def _insert(connection: BaseDatabaseWrapper, new: NewMessage, now: int) -> Stored | None:
    """Store a small message without keys, or return None if it needs a transaction.

    That is so if its queue has a window, or if the queue of a bulk task has yet to be created.
    """
    if new.scope is not None:
        (new,) = with_stored_names(connection, [new])
    if new.cost > 1:
        check_costs(connection, [new])
    stored = for_connection(connection).enqueue.enqueue(new, now=now)
    if stored is None and not new.is_bulk:
        check_rules(connection, new.queue, [new])
    return stored


def _store_unless_duplicate[MessageT: Message](
    using: str, model: type[MessageT], new: NewMessage
) -> MessageT:
    with write_transaction(using) as (connection, now):
        allow_time_for(connection, new.size)
        if new.is_bulk:
            check_rules(connection, new.queue, [new])
        stored = store_unless_duplicate(connection, new, now=now)
    if not isinstance(stored, Stored) or stored.is_awaited:
        notify_after_commit(connection)
    return instance_of(model, connection.alias, new, stored)


@operation(retries=True)
def _store_many(
    using: str, queue: str, messages: Sequence[NewMessage]
) -> list[Stored | Duplicate | DuplicateConflict]:
    with write_transaction(using) as (connection, now):
        return store_many(connection, queue, messages, now=now)


def enqueue_many[MessageT: Message](
    using: str, model: type[MessageT], queue: str, messages: Sequence[NewMessage]
) -> list[MessageT | DuplicateConflict]:
    pairs = zip(messages, _store_many(using, queue, messages), strict=True)
    notify_after_commit(checked_connection(using))
    return [instance_or_conflict(model, using, new, stored) for new, stored in pairs]


def instance_or_conflict[MessageT: Message](
    model: type[MessageT],
    using: str,
    new: NewMessage,
    stored: Stored | Duplicate | DuplicateConflict,
) -> MessageT | DuplicateConflict:
    if isinstance(stored, DuplicateConflict):
        return stored
    return instance_of(model, using, new, stored)


def instance_of[MessageT: Message](
    model: type[MessageT], using: str, new: NewMessage, stored: Stored | Duplicate
) -> MessageT:
    """Return the instance of a message that was just stored, or of the one that it duplicates."""
    if isinstance(stored, int):
        return duplicate_of(model, using, stored, new)
    if isinstance(stored, MessageRow):
        (message,) = from_rows(model, using, [stored])
        message.duplicate, message.replaced = True, new.debounce_max_ms > 0
        return message
    return from_stored(model, using, new, stored)


def new_messages_of(
    queue: str, items: Iterable[Any], common: MessageOptions, *, middleware: bool = False
) -> list[NewMessage]:
    """Validate the items of enqueue_many() or publish_many(); return their messages."""
    if isinstance(items, str | bytes | Mapping) or not isinstance(items, Iterable):
        raise TypeError(f"items must be a sequence of messages, not {safe_repr(items)}")
    trace = current_trace()
    return [
        checked_message(queue, item.data, {**common, **item.options}, trace, middleware)
        if isinstance(item, Draft)
        else checked_message(queue, item, common, trace, middleware)
        for item in items
    ]


def checked_message(
    queue: str, data: Any, options: MessageOptions, trace: Mapping[str, str], middleware: bool
) -> NewMessage:
    """Validate a message, and add the properties of the middleware and the trace."""
    settings = get_settings()
    if type(data) is NewMessage:  # a task, which its backend has validated
        message = data
    else:
        for name in options:
            if name not in OPTIONS:
                raise TypeError(f"a message has no option {name!r}{suggestion(name, OPTIONS)}")
        message = new_message(
            queue, data, max_body_bytes=settings.max_body_bytes, encoder=settings.encoder, **options
        )
    if settings.middleware:
        message = with_middleware_properties(message) if middleware else with_shared_scope(message)
    return with_trace(message, trace) if trace else message


def prepare_destination(manager: DatabaseManager[Any]) -> None:
    """Log a warning if the routers choose a database in which no worker has been seen.

    During `migrate`, create the declared queues that do not exist yet, and raise
    ImproperlyConfigured if tests would write to a real database.
    """
    if migrate_runs and migrate_phase():
        refuse_real_database(manager.database)
        _create_missing_queues(manager)
    if router.routers and manager._db is None:  # noqa: SLF001 - set by db_manager()
        _warn_if_unserved(manager.database)


def _warn_if_unserved(using: str) -> None:
    """Never refuse the work: a worker that runs only at night looks like a missing one."""
    if get_settings().workers_per_database or using == workers_alias():
        return
    connection, now = connections[using], timing.now_ms()
    key, since = (using, str(connection.settings_dict["NAME"])), now - CHECK_INTERVAL_MS
    if _checked_at.get(key, 0) >= since:
        return
    observer = features.new_observer(using)  # before the lock, because it imports monitoring
    with write_transaction(using):  # on SQLite, a transaction that reads first cannot wait to write
        times = [worker.seen_at for worker in workers.registered_workers(using)]
        seen_at = max([*times, observer.last_stop()])
    _checked_at[key] = now  # before logging, because a log handler may enqueue
    if seen_at < since:
        logger.warning(
            "DATABASE_ROUTERS chose database %r for new work, but no worker has been seen there in "
            "the last hour. The work waits for `manage.py runworker --database %s`. %s",
            using,
            using,
            PIN_DATABASE,
        )


def _create_missing_queues(manager: DatabaseManager[Any]) -> None:
    existing = for_connection(manager.connection).queues.queue_names()
    for name in sorted({*get_settings().queues, *required_queues()} - {*existing}):
        queues.create_if_missing(manager.database, name)  # the end of `migrate` reports a conflict

"""Enqueue messages, and make a scheduled one due."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from ...conf import get_settings
from ...exceptions import DuplicateConflict
from ...handlers.middleware import with_middleware_properties
from ...message import Draft, MessageOptions, new_message
from ...store import for_connection
from ...store.base.rows import MessageRow, Stored
from ...transactions import write_lock, write_transaction
from ...transactions.notifier import notify_after_commit
from ...transactions.outages import LARGE_WRITE, allow_time_for
from ...types import UNFINISHED, NewMessage
from ...utils.first_use import LazyModule
from ...utils.foreign_code import safe_repr
from ...utils.tracing import current_trace, with_trace
from ...utils.validation import checked_text, suggestion
from ..support.base import MessageT, Operations, duplicate_of, from_rows, from_stored
from ..support.decorator import async_twin, operation
from .destination import prepare_destination
from .enqueue_rows import (
    Duplicate,
    size_of,
    store_in_one_statement,
    store_many,
    store_unless_duplicate,
)

if TYPE_CHECKING:
    from ..support import message_ids
else:
    message_ids = LazyModule("django_mqlite.queue.support.message_ids")

OPTIONS = frozenset(MessageOptions.__annotations__)


class EnqueueOperations(Operations[MessageT]):
    _runs_middleware = True
    """False in the copy that without_middleware() returns."""

    @operation(sends=True)
    def enqueue(self, queue: str, data: Any, **options: Unpack[MessageOptions]) -> MessageT:
        """Store a message in `queue`, in the caller's transaction if there is one.

        `data` is bytes, stored as they are, str, stored as UTF-8 text, or any other value, stored
        as strict JSON. Options: `delay` or `visible_at` to schedule the message, `ttl`, `priority`,
        `group_id`, `max_attempts`, `message_id`, `unique_key`, `debounce`, `debounce_max`,
        `limit_key`, `correlation_id`, `reply_to`, `subject`, `content_type` and `properties`.
        Durations are timedeltas or seconds. Returns the stored message with its `id`.

        Calling it twice stores two messages, unless the queue has a deduplication window or an
        unfinished message has the `unique_key`: then the second call stores nothing and returns
        the first message with `duplicate` set to True. With `debounce`, it replaces the contents of
        the first message until that is due.

        Raises QueueNotFound, MessageTooLarge, GroupRequired, PriorityRefused, LimitKeyRefused,
        DuplicateConflict, or a ValueError or TypeError that names the argument, each before
        anything is written.
        """
        new = checked_message(queue, data, options, current_trace(), self._runs_middleware)
        prepare_destination(self)
        return self._store_one(new)

    aenqueue = async_twin(enqueue)

    @operation(retries=True)
    def _store_one(self, new: NewMessage) -> MessageT:
        """Store a message that is already encoded, because encoding may consume an iterator."""
        stored: Stored | Duplicate | None
        size = size_of(new)
        is_one_statement = new.unique_key is None and new.limit_key is None and size <= LARGE_WRITE
        begin = write_lock if is_one_statement else write_transaction
        with begin(self.database) as (connection, now):
            allow_time_for(connection, size)
            stored = store_in_one_statement(connection, new, now=now)
        if stored is None:
            with write_transaction(self.database) as (connection, now):
                allow_time_for(connection, size)
                stored = store_unless_duplicate(connection, new, now=now)
        if not isinstance(stored, Stored) or stored.is_awaited:
            notify_after_commit(connection)
        return instance_of(self.model, connection.alias, new, stored)

    @operation(sends=True)
    def enqueue_many(
        self, queue: str, items: Iterable[Any], **common: Unpack[MessageOptions]
    ) -> list[MessageT | DuplicateConflict]:
        """Store many messages in `queue` atomically, with ascending ids.

        Each item is the data of a message, or a Draft whose options override `common`. With a
        deduplication window, a key that was used with different data does not stop the others: the
        result contains a DuplicateConflict in its place. Raises the errors of enqueue().
        """
        queue = checked_text(queue, "queue")
        new_messages = new_messages_of(queue, items, common, middleware=self._runs_middleware)
        prepare_destination(self)
        stored = self._store_many(queue, new_messages)
        notify_after_commit(self.connection)
        using = self.database
        return [
            self._instance_or_conflict(using, new, result)
            for new, result in zip(new_messages, stored, strict=True)
        ]

    aenqueue_many = async_twin(enqueue_many)

    @operation(retries=True)
    def run_now(self, id: int | str) -> bool:
        """Make a scheduled message due now; return False if the message is not scheduled.

        This includes messages that wait for a retry. The message keeps its place in its group and
        its expiry time.
        """
        if (number := message_ids.sequence_number(self.connection, id, UNFINISHED)) is None:
            return False
        with write_transaction(self.database) as (connection, now):
            activated = for_connection(connection).sweeps.run_now(number, now=now)
            if activated:
                notify_after_commit(self.connection)
        return activated

    arun_now = async_twin(run_now)

    @operation(retries=True)
    def _store_many(
        self, queue: str, messages: Sequence[NewMessage]
    ) -> list[Stored | Duplicate | DuplicateConflict]:
        with write_transaction(self.database) as (connection, now):
            return store_many(connection, queue, messages, now=now)

    def _instance_or_conflict(
        self, using: str, new: NewMessage, stored: Stored | Duplicate | DuplicateConflict
    ) -> MessageT | DuplicateConflict:
        if isinstance(stored, DuplicateConflict):
            return stored
        return instance_of(self.model, using, new, stored)


def instance_of(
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
    if settings.middleware and middleware:
        message = with_middleware_properties(message)
    return with_trace(message, trace) if trace else message

"""The exceptions that the package raises, and those that handlers raise to settle a message."""

import copyreg
from collections.abc import Iterable, Sequence
from datetime import timedelta
from typing import Any, Literal

from .timing import milliseconds
from .utils.foreign_code import safe_repr
from .utils.validation import suggestion_sentence


class Restorable(Exception):
    """An exception that can be pickled and copied, whatever arguments its __init__ takes."""

    def __reduce__(self) -> tuple[Any, ...]:
        return copyreg.__newobj__, (type(self), *self.args), self.__dict__  # type: ignore[attr-defined]


class MqliteError(Restorable):
    """Base class of the errors that this package raises."""


class QueueNotFound(MqliteError):
    """The queue does not exist. Nothing was written, and no queue is created automatically."""

    def __init__(self, queue: str, known: Iterable[str] = ()) -> None:
        self.queue = queue
        super().__init__(
            f"There is no queue {queue!r} in this database."
            f"{suggestion_sentence(queue, known)} Declare it "
            "in MQLITE['QUEUES'] and run `manage.py migrate`, or create it with "
            "Queue.objects.create_queue()."
        )


class UnsupportedDatabase(MqliteError):
    """The database is neither SQLite nor PostgreSQL."""

    def __init__(self, vendor: str) -> None:
        self.vendor = vendor
        super().__init__(
            f"django-mqlite stores messages in SQLite or PostgreSQL, not in {vendor}: route the "
            "app to such a database with DATABASE_ROUTERS."
        )


class MessageTooLarge(MqliteError):
    """The body exceeds MQLITE['MAX_BODY_BYTES'], or the limit of a libSQL server."""

    def __init__(
        self, size: int, limit: int, *, is_fixed: bool = False, is_exact: bool = True
    ) -> None:
        self.size = size
        self.limit = limit
        alternative = "" if is_fixed else ", or raise MQLITE['MAX_BODY_BYTES']"
        amount = f"{size:,}" if is_exact else f"at least {size:,}"
        super().__init__(
            f"A body of {amount} bytes is over the limit of {limit:,}. Store the content elsewhere "
            f"and enqueue a reference{alternative}."
        )


class GroupRequired(MqliteError):
    """A group_fifo queue orders messages by group, so each message needs a `group_id`.

    `dead_letter` is the id of the dead letter that cannot be redriven, None for a new message.
    """

    def __init__(self, queue: str, *, dead_letter: int | None = None) -> None:
        self.queue = queue
        self.dead_letter = dead_letter
        super().__init__(
            f"Queue {queue!r} is group_fifo: pass group_id=…."
            if dead_letter is None
            else f"Queue {queue!r} is group_fifo, and #{dead_letter} has no group_id: "
            "retry it in another queue, or exclude it."
        )


class PriorityRefused(MqliteError):
    """A priority would break the order that a `group_id` or a strict_fifo queue promises."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        super().__init__(
            f"Queue {queue!r}: priority cannot be combined with a group_id or with strict_fifo, "
            "both of which promise an order."
        )


class CostRefused(MqliteError):
    """The cost of a message is above a whole `cost_rate`, so it could never start."""

    def __init__(self, queue: str, problem: str) -> None:
        self.queue = queue
        self.problem = problem
        super().__init__(
            f"Queue {queue!r} does not accept the call: {problem}. Split the work into cheaper "
            "calls, or raise the limit."
        )


class DuplicateConflict(MqliteError):
    """The key was already used for different data within the queue's deduplication window.

    The data is the body, its content type and, for a task, the path of its function. `original` is
    the id of the message that was stored with the key.
    """

    def __init__(self, queue: str, message_id: str | None, original: int) -> None:
        self.queue = queue
        self.message_id = message_id
        self.original = original
        super().__init__(
            f"Queue {queue!r} already received message_id {message_id!r} with different data, as "
            f"message #{original}. Use a different message_id for each message."
        )


class NameConflict(MqliteError):
    """Queues, subscriptions and topics share one namespace, and this name is taken."""

    def __init__(self, name: str, taken_by: str) -> None:
        self.name = name
        self.taken_by = taken_by
        super().__init__(
            f"The name {name!r} is taken by {taken_by}; choose another one. To configure the "
            "queue of a subscription, call Queue.objects.configure() instead of declaring it in "
            "MQLITE['QUEUES']."
        )


class QueueNotDeletable(MqliteError):
    """The queue is not empty, belongs to a subscription, or is declared in settings."""

    def __init__(self, queue: str, reason: str) -> None:
        self.queue = queue
        super().__init__(f"Queue {queue!r} was not deleted: {reason}.")


class TopicNotFound(MqliteError):
    """The topic has no subscriptions, so nothing can receive the message."""

    def __init__(self, topic: str, known: Iterable[str] = ()) -> None:
        self.topic = topic
        super().__init__(
            f"There is no topic {topic!r} in this database."
            f"{suggestion_sentence(topic, known)} A topic is "
            "the set of its subscriptions: create one with Subscription.objects.subscribe()."
        )


class ScheduleNotFound(MqliteError):
    """The project has no recurring schedule with this name."""

    def __init__(self, name: str, known: Iterable[str] = (), import_error: str = "") -> None:
        self.name = name
        advice = (
            f"A broken module may declare it. {import_error}"
            if import_error
            else "Declare it in MQLITE['SCHEDULES'] or with @periodic, or call "
            "Schedule.objects.create_schedule()."
        )
        super().__init__(
            f"There is no schedule {name!r}.{suggestion_sentence(name, known)} {advice}"
        )


class ScheduleExists(MqliteError):
    """The name belongs to another schedule, which is declared or was created at run time."""

    def __init__(self, name: str, is_declared: bool = False) -> None:
        self.name = name
        super().__init__(
            f"Schedule {name!r} is declared in the project's code: choose another name."
            if is_declared
            else f"There is a schedule {name!r} already: change it, or choose another name."
        )


class AccessKeyExists(MqliteError):
    """The name belongs to another access key, possibly a revoked or expired one."""

    def __init__(self, name: str) -> None:
        self.name = name
        super().__init__(
            f"There is an access key {name!r} already: choose another name. A revoked key keeps "
            "its name, so that the list shows what it was."
        )


class AccessKeyNotFound(MqliteError):
    """There is no access key with this name."""

    def __init__(self, name: str, known: Iterable[str] = ()) -> None:
        self.name = name
        super().__init__(
            f"There is no access key {name!r}.{suggestion_sentence(name, known)} "
            "`manage.py mqlite keys` lists them."
        )


class RedriveRefused(MqliteError, ValueError):
    """The redrive would give a workflow's run a new id, and so separate it from its steps.

    `redriven` is the number of dead letters that earlier batches of the same call have redriven.
    """

    def __init__(self, id: int, redriven: int = 0) -> None:
        self.id = id
        self.redriven = redriven
        before = f" Others retried before this: {redriven:,}." if redriven else ""
        super().__init__(
            f"#{id} is a workflow run or a batch, whose steps are stored under its id: "
            f"retry it in its own queue and with its own arguments.{before}"
        )


LeaseOperation = Literal[
    "complete", "abandon", "reject", "defer", "renew", "set the progress of", "record a step of"
]
"""An operation that needs a lease."""


class LockLost(MqliteError):
    """The lease has expired or been replaced, or the message was settled, released or discarded.

    Nothing was written. Another worker has the message, or will soon: do not retry.
    """

    def __init__(self, queue: str, id: int | None, verb: LeaseOperation) -> None:
        self.queue = queue
        self.id = id
        self.verb = verb
        super().__init__(
            f"Cannot {verb} #{id} of queue {queue!r}: this attempt has ended. Another worker may "
            "have taken over."
        )


class MessageReferenced(MqliteError):
    """A message cannot be deleted, because a foreign key in another table references it.

    Nothing was written. `tables` has the names of the tables that refer to messages.
    """

    def __init__(self, verb: str, tables: Sequence[str]) -> None:
        self.verb = verb
        self.tables = tuple(tables)
        super().__init__(
            f"{verb}() cannot delete a message that a row of {' or '.join(tables)} refers to. "
            "Delete that row first, use ON DELETE CASCADE or SET NULL, or store the message's id "
            "without a foreign key."
        )


class UniqueKeyTaken(MqliteError):
    """A dead letter cannot be redriven, because an unfinished message has its unique key.

    Nothing was written. `holder` is the id of that message.
    """

    def __init__(self, id: int, unique_key: str, holder: int) -> None:
        self.id = id
        self.unique_key = unique_key
        self.holder = holder
        super().__init__(
            f"#{id} was not retried: #{holder} is unfinished and has its unique_key {unique_key!r}."
        )


class TransactionRefused(MqliteError):
    """claim(), iterate() or a result's wait() was called inside atomic(), where it cannot work."""

    def __init__(self, text: str | None = None) -> None:
        super().__init__(
            text
            or "claim() cannot run inside transaction.atomic(): a rollback would undo the lease "
            "while its message is being handled. Claim first, then open the transaction; settling "
            "inside it is fine."
        )


class NoHandler(MqliteError):
    """A worker claimed a message for which there is no handler."""

    def __init__(self, queue: str, content_type: str | None) -> None:
        self.queue = queue
        super().__init__(
            f"Queue {queue!r} has no handler for a message of type {content_type}. Write one with "
            f"@handler({queue!r}) in the `handlers` module of an installed app or one of "
            "MQLITE['HANDLERS']."
        )


class NothingHasRun(MqliteError):
    """A handler returned a generator or a coroutine instead of running it."""

    def __init__(self, returned: object) -> None:
        kind = type(returned).__name__
        super().__init__(
            f"the function returned a {kind} whose body has not run: iterate over a generator or "
            "await a coroutine before the function returns; a decorator of an async function needs "
            "an `async def` wrapper"
        )


class HandlersNotImported(MqliteError):
    """A module of handlers raises an error when it is imported, so no worker can start."""


class DeliveryFailed(MqliteError):
    """The error of a delivery that was abandoned with a text instead of an exception."""


class DeadLettered(MqliteError):
    """The reason of a dead letter that did not fail in a delivery."""


class HandlerThreadDied(MqliteError):
    """An exception from outside ended the thread of the handler. Only earlier releases store it."""

    def __init__(self) -> None:
        super().__init__("an exception from outside ended the thread of the handler")


class TransactionLeftOpen(MqliteError):
    """A handler returned with an open transaction of its own, which was rolled back.

    Its writes are lost, so the delivery has failed.
    """

    def __init__(self, aliases: Iterable[str]) -> None:
        databases = ", ".join(map(repr, aliases))
        super().__init__(f"the function left a transaction open on {databases}: rolled back")


class LeaseExpired(MqliteError):
    """The lease expired: the worker neither settled nor renewed it in time."""


class LeaseReleased(MqliteError):
    """The lease was released by an operator."""


class Discarded(MqliteError):
    """The message was discarded before it was completed, so it is not delivered again."""


class Interrupted(MqliteError):
    """The worker had to stop before the handler returned."""


class WorkerDied(MqliteError):
    """The process of the worker died."""


class MoveUnfinished(MqliteError):
    """The database is the target of a `mqlite move` that has not finished."""

    def __init__(self) -> None:
        super().__init__(
            "The queue has been only partly copied to this database. Run `manage.py mqlite move` "
            "again before you use it."
        )


class CopiedDatabase(MqliteError):
    """The database seems to be a copy, whose work the original may run. Nothing was claimed."""

    def __init__(self, database: str, *, home: str, location: str, debug: bool = False) -> None:
        self.database = database
        option = "" if database == "default" else f" --database {database}"
        original = "" if home in ("", location) else f" of {home}"
        change = "DEBUG was turned on" if debug else "so has SECRET_KEY"
        old_key = "" if debug else "add the old key to SECRET_KEY_FALLBACKS, or "
        super().__init__(
            f"Database {database!r} ({location}) seems to be a copy{original}: its location has "
            f"changed, and {change}. Its work is not run, because the original may run it too. "
            f"If it is the original or replaces it, {old_key}run "
            f"`manage.py mqlite adopt-copy{option}`. If it is a copy for staging or development, "
            f"`manage.py mqlite clear-copy{option}` deletes the original's work in it."
        )


class MigrationRequired(MqliteError):
    """The tables belong to an earlier release, or one is missing: `migrate` has not run yet."""

    def __init__(self, database: str, missing: str | None = None) -> None:
        self.database = database
        option = "" if database == "default" else f" --database {database}"
        problem = "are from an earlier release of django-mqlite"
        if missing:
            problem = f"do not include {missing} yet"
        super().__init__(
            f"The queue's tables in database {database!r} {problem}. "
            f"Run `manage.py migrate{option}`."
        )


class SchemaVersionMismatch(MqliteError):
    """The tables in the database belong to a newer release, which this code does not support."""

    def __init__(self, found: str, expected: str) -> None:
        self.found = found
        self.expected = expected
        super().__init__(
            f"The queue's tables have schema {found}, and this release supports {expected}. "
            "Upgrade django-mqlite, or migrate back with the newer release first."
        )


class Reject(Restorable):
    """Raise this in a handler to dead-letter a message that can never succeed.

    `reason` is a short, stable name to search for; `description` is for people.
    """

    def __init__(self, reason: str, description: str = "") -> None:
        self.reason = reason
        self.description = description
        super().__init__(f"{reason}: {description}" if description else reason)


class Retry(Restorable):
    """Raise this in a handler to try again after `delay` (a timedelta or seconds).

    Without a delay, the backoff applies; 0 means at once. The delivery counts: at the delivery
    limit the message becomes a dead letter.

    With `counts=False` the delivery does not count, for a handler that cannot start yet. It needs a
    `delay` above 0. The message is retried until its time to live is over; without one, only the
    first 1,000 such retries are not counted.

    With `pause="queue"` or `"key"`, no message of its queue or its limit key starts until the retry
    is due, even if this was the last delivery.

    Raises TypeError or ValueError for an invalid `delay`, `counts` or `pause`.
    """

    def __init__(
        self,
        message: str = "",
        *,
        delay: timedelta | float | None = None,
        counts: bool = True,
        pause: Literal["queue", "key"] | None = None,
    ) -> None:
        if pause not in (None, "queue", "key"):
            raise ValueError(f'pause must be "queue", "key" or None, not {safe_repr(pause)}')
        if delay is not None and not milliseconds(delay, "Retry(delay=…)") and pause:
            raise ValueError("Retry(pause=…) needs a delay above 0, or none for the backoff")
        if not isinstance(counts, bool):
            raise TypeError(f"counts must be a bool, not {safe_repr(counts)}")
        if not counts and not delay:
            raise ValueError(
                "Retry(counts=False) needs a delay above 0, so that the attempt is not repeated "
                "again and again without a pause"
            )
        self.delay = delay
        self.counts = counts
        self.pause = pause
        super().__init__(message or "retry requested")


class DatabaseInUse(MqliteError, PermissionError):
    """Code tried to open or move the file of a SQLite database in a way that would lose commits."""


class NotPossible(MqliteError):
    """Maintenance such as a backup is not possible; the message says why, and what to do."""

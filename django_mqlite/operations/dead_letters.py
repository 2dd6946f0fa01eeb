"""Redrive and purge dead letters in batches of 1,000, each in its own transaction."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import count
from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import signals, timing
from ..conf import get_settings
from ..exceptions import GroupRequired, RedriveRefused, UniqueKeyTaken
from ..extensions import extensions
from ..limits import read_rate
from ..message import CELERY, check_body_size, encode_again
from ..message.opaque import refuse_opaque
from ..queue.support.base import MessageT, Operations, from_rows, get_model, require_queue
from ..queue.support.batches import (
    Change,
    Progress,
    change_ids,
    no_later_than,
    optional_limit,
    repeat_step,
    within_bytes,
)
from ..queue.support.decorator import async_twin, operation
from ..queue.support.message_ids import sequence_number, sequence_numbers
from ..queue.support.references import referenced, require_unreferenced
from ..queue.support.task_names import AnyTask, of_task, task_path
from ..signals import send_count_after_commit
from ..store import for_connection
from ..store.base.rows import Finish
from ..timing import Duration, milliseconds, moment
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import BulkCount, ErrorCount, State
from ..utils.foreign_code import safe_repr
from ..utils.validation import checked_integer, checked_text, optional_error_class, optional_text
from .store.dead_letters import dead_letters_store
from .store.dead_letters.common import Redelivery

if TYPE_CHECKING:
    from ..models import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A selection of a queue's dead letters, and the function to call with the progress."""

    limit: int | None = None
    older_than: Duration | None = None
    reason: str | None = None
    error_class: str | None = None
    task: AnyTask | str | None = None
    progress: Progress | None = None
    except_reason: str | None = None


DEAD = (State.DEAD_LETTERED,)

DISCARDED = "Discarded"
"""The reason of a dead letter that someone has stopped on purpose."""

MAX_COUNTED = 100_000
"""Maximum dead letters that count_by_error() reads, so that its cost is bounded."""


class DeadLetterOperations(Operations[MessageT]):
    def matching(
        self,
        queue: str,
        *,
        ids: Iterable[int | str] | None = None,
        older_than: Duration | None = None,
        reason: str | None = None,
        error_class: str | None = None,
        task: AnyTask | str | None = None,
    ) -> models.QuerySet[MessageT]:
        """Return the dead letters of `queue`, those with `ids` if given, to count or show them.

        The other arguments are as in redrive_queue() and purge_queue(). Raises QueueNotFound.
        """
        queue = checked_text(queue, "queue")
        require_queue(self.connection, queue)
        letters = self.using(self.database).filter(queue=queue)
        if ids is not None:
            letters = letters.filter(pk__in=sequence_numbers(self.connection, ids, DEAD, queue))
        return narrowed(letters, older_than, reason, error_class, task_path(self.connection, task))

    @operation
    def count_by_error(self, queue: str | None = None, *, limit: int = 20) -> list[ErrorCount]:
        """Count the dead letters of `queue`, or of all queues, by the class of their last error.

        The most frequent come first, at most `limit` of them. Dead letters without a recorded error
        are counted by their reason. Only the newest 100,000 are counted. Raises QueueNotFound.
        """
        queue = optional_text(queue, "queue")
        limit = checked_integer(limit, "limit")
        if queue is not None:
            require_queue(self.connection, queue)
        store = dead_letters_store(self.connection)
        return store.count_by_error(queue, newest=MAX_COUNTED, limit=limit)

    acount_by_error = async_twin(count_by_error)

    @operation
    def redrive(
        self,
        ids: Iterable[int | str],
        *,
        into: str | None = None,
        rate: float | str | None = None,
        delay: Duration = 0,
        force: bool | None = None,
    ) -> BulkCount:
        """Make these dead letters active again, with a delivery count of 0; return their number.

        They keep their ids and their places in their groups. With `into` they move to the end of
        that queue and get new ids. `rate` (messages per second, or a text such as "100/min")
        spreads the deliveries; the first is due after `delay` (timedelta or seconds).

        Ids of other messages are ignored, so repeating the call redrives nothing twice. A dead
        letter is kept if an unfinished message of the queue has its `unique_key`, or a newer
        debounced one has followed it; the result's `duplicates` lists it. With `into`, dead letters
        that a foreign key of the project refers to are kept as well, and `referenced`
        lists them.

        A child whose workflow or batch no longer waits for it is kept, and the result's `moved_on`
        lists it. `force` redrives it anyway, and is the default if `ids` is a list of one id.

        Raises QueueNotFound, GroupRequired and RedriveRefused for the queue `into`.
        """
        # Without repeated ids, which would be copied twice.
        numbers = sequence_numbers(self.connection, ids, DEAD)
        if force is None:
            force = isinstance(ids, list | tuple) and len(ids) == 1
        redrive = self._redrive_action(into, rate, milliseconds(delay, "delay"), force=force)
        return change_ids(self.database, numbers, redrive)

    aredrive = async_twin(redrive)

    @operation
    def redrive_queue(  # noqa: PLR0913 - keywords that select and spread
        self,
        queue: str,
        *,
        limit: int | None = None,
        older_than: Duration | None = None,
        reason: str | None = None,
        error_class: str | None = None,
        task: AnyTask | str | None = None,
        until: datetime | None = None,
        into: str | None = None,
        rate: float | str | None = None,
        force: bool = False,
        progress: Progress | None = None,
    ) -> BulkCount:
        """Redrive the dead letters of `queue`, oldest first; return their number.

        `limit` is the maximum number to redrive. `older_than` (timedelta or seconds) selects those
        that have been dead letters for at least that long, `reason` those with this reason, and
        `error_class` those whose last error was of this class, without its module, such as
        "ConnectionRefusedError". `into`, `rate` and `force` are as in redrive(). Messages that
        become dead letters during the call are not redriven. `progress` is called after each batch
        with the number so far. `until`, a datetime, spares later dead letters.

        Discarded or revoked messages are left alone, unless `reason` is "Discarded".

        `task` selects the messages of a Task, given as such, by its path or by its short name. A
        short name raises ValueError unless exactly one task has it, in the code or in messages.

        Raises QueueNotFound, and with `into` also GroupRequired and RedriveRefused.
        """
        selection = Selection(
            limit=limit,
            older_than=older_than,
            reason=reason,
            error_class=error_class,
            task=task,
            progress=progress,
            except_reason=DISCARDED if reason is None else None,
        )
        redrive = self._redrive_action(into, rate, force=force)
        return self._in_queue(queue, selection, redrive, until)

    aredrive_queue = async_twin(redrive_queue)

    @operation
    def redrive_with(self, id: int | str, data: Any) -> "Message | None":
        """Redrive a dead letter with `data` as its body; return the new message.

        Returns None if there is no dead letter `id`, so repeating the call stores nothing twice.
        The new message has the dead letter's queue, group, other options and `errors`, and the
        property `redriven_from` with its id. It is at the end of its group. The dead letter is
        deleted in the same transaction.

        `data` is as in enqueue(). The content type is kept if it fits the data.

        Raises MessageTooLarge, a ValueError or TypeError for invalid data, UniqueKeyTaken if an
        unfinished message of the queue has its `unique_key`, MessageReferenced if a foreign key of
        the project refers to the dead letter, and RedriveRefused for a workflow's run.
        """
        number = sequence_number(self.connection, id, DEAD)
        settings, letters = get_settings(), self.using(self.database)
        types = letters.filter(pk=number).values_list("content_type", flat=True)
        kind = types.first()
        limit = settings.max_celery_bytes if kind == CELERY else settings.max_body_bytes
        body, content_type = encode_again(data, kind, settings.encoder, limit=limit)
        check_body_size(body, limit)
        refuse_opaque(body, content_type)
        return None if number is None else self._redrive_with(number, body, content_type)

    aredrive_with = async_twin(redrive_with)

    @operation(retries=True)
    def _redrive_with(self, id: int, body: bytes, content_type: str | None) -> "Message | None":
        """Store the encoded body: a retry must not encode an iterator that is used up."""
        letters = self.using(self.database)
        with write_transaction(self.database) as (connection, now):
            letter = letters.only("queue", "unique_key").filter(pk=id).first()
            if letter is None:
                return None
            require_unreferenced(connection, id, "redrive_with")
            _check_new_ids(connection, [id])
            new_id = dead_letters_store(connection).copy_edited(id, body, content_type, now=now)
            if new_id is None:
                if not letters.filter(pk=id).exists():
                    return None
                raise _key_taken(connection, letter)
            for_connection(connection).retention.purge([id])
            send_count_after_commit(
                self.database, signals.messages_redriven, self.model, BulkCount(1)
            )
            notify_after_commit(self.connection)
            return get_model("Message").objects.db_manager(self.database).get(pk=new_id)

    @operation
    def purge(self, ids: Iterable[int | str]) -> BulkCount:
        """Delete these dead letters; return their number. Other messages are ignored.

        Dead letters that a foreign key of the project refers to are kept, and the result's
        `referenced` lists them.
        """
        numbers = sequence_numbers(self.connection, ids, DEAD)
        return change_ids(self.database, numbers, self._purge_batch)

    apurge = async_twin(purge)

    @operation
    def purge_queue(  # noqa: PLR0913 - keywords that select
        self,
        queue: str,
        *,
        limit: int | None = None,
        older_than: Duration | None = None,
        reason: str | None = None,
        error_class: str | None = None,
        task: AnyTask | str | None = None,
        until: datetime | None = None,
        everything: bool = False,
        progress: Progress | None = None,
    ) -> BulkCount:
        """Delete dead letters of `queue`, oldest first; return their number.

        Requires `limit`, `older_than`, `reason`, `error_class`, `task` or `everything=True`. The
        arguments are those of redrive_queue(), and the result is that of purge(). Raises
        QueueNotFound.
        """
        selection = Selection(
            limit=limit,
            older_than=older_than,
            reason=reason,
            error_class=error_class,
            task=task,
            progress=progress,
        )
        if not everything and replace(selection, progress=None) == Selection():
            raise ValueError(
                "purge_queue() deletes messages: pass limit, older_than, reason, error_class, "
                "task or everything=True."
            )
        return self._in_queue(queue, selection, self._purge_batch, until)

    apurge_queue = async_twin(purge_queue)

    @operation
    def peek(self, queue: str, *, limit: int = 10) -> list[MessageT]:
        """Return the oldest dead letters of `queue`. Raises QueueNotFound."""
        queue = checked_text(queue, "queue")
        limit = checked_integer(limit, "limit")
        rows = dead_letters_store(self.connection).peek_dead_letters(queue, limit=limit)
        if not rows:
            require_queue(self.connection, queue)
        return from_rows(self.model, self.database, rows)

    apeek = async_twin(peek)

    def _in_queue(
        self, queue: str, selection: Selection, action: Change, until: datetime | None
    ) -> BulkCount:
        queue = checked_text(queue, "queue")
        reason = optional_text(selection.reason, "reason")
        error_class = optional_error_class(selection.error_class)
        limit = optional_limit(selection.limit)
        finished_before = no_later_than(until, self._last_finished_at(queue, selection.older_than))
        task = task_path(self.connection, selection.task)
        last = Finish(at=-1, id=0)

        def step(size: int, done: BulkCount) -> tuple[int, int]:
            nonlocal last
            batch = dead_letters_store(self.connection).next_batch(
                queue,
                after=last,
                finished_before=finished_before,
                reason=reason,
                except_reason=selection.except_reason,
                error_class=error_class,
                task=task,
                limit=size,
            )
            if not batch:
                return 0, 0
            ids = within_bytes(self.database, [letter.id for letter in batch])
            last = batch[len(ids) - 1]
            return size if len(ids) < len(batch) else len(ids), action(ids)

        return repeat_step(self.database, step, limit=limit, progress=selection.progress)

    def _last_finished_at(self, queue: str, older_than: Duration | None) -> int:
        """Return the time up to which dead letters are selected.

        Without `older_than`, it is the time of the newest, so messages that become dead letters
        during the call are not selected.
        """
        finished_before = None if older_than is None else _finished_before(older_than)
        require_queue(self.connection, queue)
        if finished_before is not None:
            return finished_before
        return dead_letters_store(self.connection).newest_finished_at(queue)

    def _redrive_action(
        self, into: str | None, rate: float | str | None, delay_ms: int = 0, *, force: bool
    ) -> Change:
        """Return a function that redrives a batch; the rate continues from batch to batch."""
        into = optional_text(into, "into")
        if into is not None:
            require_queue(self.connection, into)
        interval_ms = 0.0 if rate is None else 1000 / _checked_rate(rate)
        numbers, done = count(), 0

        def redrive_batch(ids: Sequence[int]) -> BulkCount:
            nonlocal done
            batch = [Redelivery(id, delay_ms + int(next(numbers) * interval_ms)) for id in ids]
            try:
                redriven = self._redrive_batch(batch, into, force=force)
            except RedriveRefused as error:
                raise RedriveRefused(error.id, done) from None
            done += redriven
            return redriven

        return redrive_batch

    @operation(retries=True)
    def _redrive_batch(
        self, redeliveries: Sequence[Redelivery], into: str | None, *, force: bool
    ) -> BulkCount:
        with write_transaction(self.database) as (connection, now):
            moved_on = set() if force else _moved_on(connection, redeliveries, into)
            redeliveries = [item for item in redeliveries if item.id not in moved_on]
            if into is None:
                redriven = _redrive_in_place(connection, redeliveries, now=now)
            else:
                redriven = self._redrive_into(connection, redeliveries, into, now=now)
            send_count_after_commit(self.database, signals.messages_redriven, self.model, redriven)
            notify_after_commit(self.connection)
        return redriven.plus(BulkCount(moved_on=sorted(moved_on)))

    def _redrive_into(
        self,
        connection: BaseDatabaseWrapper,
        redeliveries: Sequence[Redelivery],
        into: str,
        *,
        now: int,
    ) -> BulkCount:
        ids = [redelivery.id for redelivery in redeliveries]
        _check_new_ids(connection, ids)
        referenced_ids = self._referenced(connection, ids)
        ids = [id for id in ids if id not in referenced_ids]
        store = dead_letters_store(connection)
        duplicates = store.duplicates_in_queue(ids, into)
        kept = {*referenced_ids, *duplicates}
        redeliveries = [redelivery for redelivery in redeliveries if redelivery.id not in kept]
        ids = [redelivery.id for redelivery in redeliveries]
        if (ungrouped := store.ungrouped_dead_letter(ids, into)) is not None:
            raise GroupRequired(into, dead_letter=ungrouped)
        redriven = store.redrive_into(redeliveries, into, now=now)
        return BulkCount(redriven, referenced_ids, duplicates)

    @operation(retries=True)
    def _purge_batch(self, ids: Sequence[int]) -> BulkCount:
        for app in extensions.values():
            app.before_purge(self.database, ids)
        with write_transaction(self.database) as (connection, _):
            kept = self._referenced(connection, ids)
            deletable = [id for id in ids if id not in kept]
            purged = for_connection(connection).retention.purge(deletable)
            send_count_after_commit(self.database, signals.messages_purged, self.model, purged)
        return BulkCount(purged, kept)

    def _referenced(self, connection: BaseDatabaseWrapper, ids: Sequence[int]) -> tuple[int, ...]:
        """Return the ids of those dead letters that cannot be deleted."""
        ids = sorted(referenced(connection, ids))
        letters = self.using(self.database).filter(pk__in=ids).order_by("pk")
        return tuple(letters.values_list("pk", flat=True)) if ids else ()


def narrowed(
    letters: models.QuerySet[MessageT],
    older_than: Duration | None,
    reason: str | None,
    error_class: str | None,
    task: str | None,
) -> models.QuerySet[MessageT]:
    """Return the dead letters that have all the given facts; `task` is a path."""
    if older_than is not None:
        letters = letters.filter(finished_at__lte=moment(_finished_before(older_than)))
    if (reason := optional_text(reason, "reason")) is not None:
        letters = letters.filter(dead_letter_reason=reason)
    if (error_class := optional_error_class(error_class)) is not None:
        letters = letters.filter(error_class=error_class)
    return letters.filter(of_task(task)) if task else letters


def _redrive_in_place(
    connection: BaseDatabaseWrapper, redeliveries: Sequence[Redelivery], *, now: int
) -> BulkCount:
    store = dead_letters_store(connection)
    redriven = store.redrive(redeliveries, now=now)
    if redriven == len(redeliveries):
        return BulkCount(redriven)
    ids = [redelivery.id for redelivery in redeliveries]
    return BulkCount(redriven, duplicates=store.skipped_duplicates(ids))


def _moved_on(
    connection: BaseDatabaseWrapper, redeliveries: Sequence[Redelivery], into: str | None
) -> set[int]:
    ids = [redelivery.id for redelivery in redeliveries]
    return {
        id
        for app in extensions.values()
        for id in app.before_redrive(connection.alias, ids, in_place=into is None)
    }


def _check_new_ids(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
    for app in extensions.values():
        app.check_new_ids(connection.alias, ids)


def _key_taken(connection: BaseDatabaseWrapper, letter: "Message") -> UniqueKeyTaken:
    key = letter.unique_key or ""
    (holder,) = for_connection(connection).duplicates.holders(letter.queue, [key])
    return UniqueKeyTaken(letter.pk, key, holder.id)


def _finished_before(older_than: Duration) -> int:
    return timing.now_ms() - milliseconds(older_than, "older_than", minimum=1)


def per_second(rate: str) -> float:
    """Return the messages per second for a text such as "100/min"; raise ValueError for others."""
    limit = read_rate(rate, "rate")
    return limit.count * 1000 / limit.period_ms


def _checked_rate(rate: float | str) -> float:
    """Return the rate; raise ValueError below one message per hour, which is likely a mistake."""
    rate = per_second(rate) if isinstance(rate, str) else rate
    if isinstance(rate, bool) or not isinstance(rate, int | float):
        raise TypeError(f"rate must be a number of messages per second, not {safe_repr(rate)}.")
    if not 1 / 3600 <= rate <= 1_000_000:  # NaN fails this as well
        raise ValueError(
            f"rate must be between 1/3600 and 1,000,000 messages per second, not {safe_repr(rate)}."
        )
    return rate

"""Retry and count dead letters."""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet

from .. import signals
from ..columns import Stored
from ..exceptions import GroupRequired, RedriveRefused
from ..extensions.app_hooks import workflow_hooks
from ..limits.rates import read_rate
from ..message.mail import MAIL, require_mail_queue
from ..message.task_properties import REPLY_TO, workflow_role
from ..queue.sending.costs import check_costs
from ..queue.support.base import checked_connection, from_rows, get_model, require_queue
from ..queue.support.conditions import among
from ..queue.support.message_ids import sequence_numbers
from ..queue.support.references import referenced
from ..signals import send_count_after_commit
from ..store import for_connection
from ..tenants.conditions import schema_of
from ..timing import Duration, milliseconds, moment
from ..transactions.notifier import notify_after_commit
from ..types import UNFINISHED, BulkCount, ErrorCount, NewMessage
from ..utils.foreign_code import safe_repr
from ..utils.validation import optional_text
from .bulk import DEAD, DISCARDED, Operation, apply_to_ids, check
from .reschedule import own_due_time
from .store.dead_letters import dead_letters_store
from .store.dead_letters.common import Redelivery

if TYPE_CHECKING:
    from ..models import Message

MAX_COUNTED = 100_000
"""Maximum dead letters that count_by_error() reads, so that its cost is bounded."""


def count_by_error(letters: QuerySet[Any], queue: str | None, *, limit: int) -> list[ErrorCount]:
    """Count a manager's dead letters."""
    connection = checked_connection(letters.db)
    if queue is not None:
        require_queue(connection, queue)
    if schema_of(letters) is None:
        return dead_letters_store(connection).count_by_error(queue, newest=MAX_COUNTED, limit=limit)
    rows = newest(letters, queue).values_list("error_class", "dead_letter_reason")
    counts = Counter((error, None if error else reason) for error, reason in rows)
    return [ErrorCount(*cause, count) for cause, count in counts.most_common(limit)]


def newest(letters: QuerySet[Any], queue: str | None) -> QuerySet[Any]:
    """Return those of a tenant's dead letters that are counted."""
    letters = letters if queue is None else letters.filter(queue=queue)
    return letters.order_by("-finished_at", "-pk")[:MAX_COUNTED]


def peek[MessageT: Message](
    letters: QuerySet[MessageT], queue: str, *, limit: int
) -> list[MessageT]:
    """Return the oldest of a manager's dead letters."""
    connection = checked_connection(letters.db)
    if schema_of(letters) is None:
        rows = dead_letters_store(connection).peek_dead_letters(queue, limit=limit)
        oldest = from_rows(letters.model, letters.db, rows)
    else:
        oldest = list(
            letters.filter(queue=queue).defer("log").order_by("finished_at", "pk")[:limit]
        )
    if not oldest:
        require_queue(connection, queue)
    return oldest


def retrying(
    using: str,
    *,
    into: str | None = None,
    rate: float | str | None = None,
    delay: Duration = 0,
    force: bool = False,
    discarded: bool = False,
) -> Operation:
    """Return the operation of retry(). Its rate continues from batch to batch."""
    if (into := optional_text(into, "into")) is not None:
        require_queue(connections[using], into)
    interval_ms = 0.0 if rate is None else 1000 / _checked_rate(rate)
    delay_ms, due, done = milliseconds(delay, "delay"), 0.0, 0

    def retry(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
        nonlocal due, done
        hooks, in_place = workflow_hooks(), into is None
        skipped = set(() if force else hooks.before_redrive(using, ids, in_place=in_place))
        ids = [id for id in ids if id not in skipped]
        first = max(due - now, 0) if due else delay_ms
        kept = kept_due_times(using, ids, now=now)
        batch = [
            Redelivery(id, max(int(first + n * interval_ms), kept.get(id, now) - now))
            for n, id in enumerate(ids)
        ]
        try:
            retried = (
                _redrive_in_place(connection, batch, now=now)
                if into is None
                else _redrive_into(connection, batch, into, now=now)
            )
        except RedriveRefused as error:
            raise RedriveRefused(error.id, done) from None
        due, done = now + first + len(batch) * interval_ms, done + retried
        announce(connection, retried)
        return retried.plus(BulkCount(moved_on=sorted(skipped)))

    # No worker changes a dead letter, and the store locks unique keys before their rows.
    return Operation(
        states=DEAD,
        skips_discarded=not discarded,
        fills_limit=True,
        check=None if into is None else partial(_check_destination, into=into),
        lock=None,
        change=retry,
    )


def kept_due_times(using: str, ids: Sequence[int], *, now: int) -> dict[int, int]:
    """Return the due times of the dead letters that were discarded before they were due."""
    letters = (
        get_model("Message")
        .unscoped.using(using)
        .filter(dead_letter_reason=DISCARDED, dead_letter_description="while it was scheduled")
    )
    rows = among(letters.filter(visible_at__gt=moment(now)), ids)
    due, of_runs = {}, {}
    for letter in rows.only("state", "visible_at", "turn", "properties"):
        due[letter.pk] = own_due_time(letter)
        if workflow_role(letter.properties) in ("run", "batch"):
            of_runs[letter.pk] = due[letter.pk]
    at_once = workflow_hooks().without_due_time(using, of_runs) if of_runs else ()
    return {id: at for id, at in due.items() if at and id not in at_once}


def _check_destination(using: str, ids: Sequence[int], into: str) -> BulkCount:
    letters = get_model("DeadLetter").unscoped.using(using)
    for id in among(letters.filter(content_type=MAIL), ids).values_list("pk", flat=True)[:1]:
        require_mail_queue(into, f"#{id}")
    costly = among(letters.filter(cost__gt=1), ids).values_list(Stored("limit_key"), "cost")
    copies = [NewMessage(into, b"", limit_key=key, cost=cost) for key, cost in costly]
    check_costs(connections[using], copies)
    return BulkCount()


def redrive(using: str, ids: object, *, force: bool, **options: Any) -> BulkCount:
    # Without repeated ids, which would be copied twice.
    numbers = sequence_numbers(connections[using], ids, DEAD)
    retry = retrying(using, force=force, **options)
    check(using, retry, numbers)
    return apply_to_ids(using, retry, numbers)


def announce(connection: BaseDatabaseWrapper, retried: BulkCount) -> None:
    sender = get_model("DeadLetter")
    send_count_after_commit(connection.alias, signals.messages_redriven, sender, retried)
    notify_after_commit(connection)


def _redrive_into(
    connection: BaseDatabaseWrapper, redeliveries: Sequence[Redelivery], into: str, *, now: int
) -> BulkCount:
    ids = [redelivery.id for redelivery in redeliveries]
    workflow_hooks().check_new_ids(connection.alias, ids)
    referenced_ids = _referenced_letters(connection, ids)
    ids = [id for id in ids if id not in referenced_ids]
    store = dead_letters_store(connection)
    duplicates = store.duplicates_in_queue(ids, into)
    kept = {*referenced_ids, *duplicates}
    redeliveries = [redelivery for redelivery in redeliveries if redelivery.id not in kept]
    ids = [redelivery.id for redelivery in redeliveries]
    if (ungrouped := store.ungrouped_dead_letter(ids, into)) is not None:
        raise GroupRequired(into, dead_letter=ungrouped)
    letters = among(get_model("Message").unscoped.using(connection.alias), ids)
    rows = letters.filter(reply_to__startswith=REPLY_TO).values_list("message_id", "pk")
    children = {result_id: id for result_id, id in rows if result_id}
    redriven = store.redrive_into(redeliveries, into, now=now)
    store.link_moved(redriven, into, now=now)
    for_connection(connection).mail_records.link_copies(redriven, now=now)
    if children:
        copies = for_connection(connection).lookup.with_message_ids([*children], UNFINISHED, into)
        workflow_hooks().after_redrive(
            connection.alias, {children[result_id]: id for id, result_id, _ in copies}
        )
    return BulkCount(len(redriven), referenced_ids, duplicates)


def _referenced_letters(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> tuple[int, ...]:
    """Return the ids of those dead letters that cannot be deleted."""
    ids = sorted(referenced(connection, ids))
    letters = get_model("DeadLetter").unscoped.using(connection.alias).filter(pk__in=ids)
    return tuple(letters.order_by("pk").values_list("pk", flat=True)) if ids else ()


def _redrive_in_place(
    connection: BaseDatabaseWrapper, redeliveries: Sequence[Redelivery], *, now: int
) -> BulkCount:
    store = dead_letters_store(connection)
    redriven = store.redrive(redeliveries, now=now)
    if children := [id for id, address in redriven.items() if (address or "").startswith(REPLY_TO)]:
        workflow_hooks().after_redrive(connection.alias, {id: id for id in children})
    if len(redriven) == len(redeliveries):
        return BulkCount(len(redriven))
    ids = [redelivery.id for redelivery in redeliveries]
    return BulkCount(len(redriven), duplicates=store.skipped_duplicates(ids))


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

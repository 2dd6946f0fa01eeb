"""Select messages once, and change those that still match, in one short transaction per batch.

Query sets, commands, the admin and HTTP all use this loop. The ids are read first, because other
messages may match by the time an operator has confirmed a change.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import islice
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet, Window
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, In
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode

from .. import timing
from ..queue.support.base import checked_connection, get_model
from ..queue.support.batches import BATCH, batch_sizes, within_bytes
from ..queue.support.conditions import HasId, among
from ..queue.support.decorator import operation as as_operation
from ..store import for_connection
from ..tenants.conditions import pin
from ..transactions import write_transaction, yield_to_other_writers
from ..types import BulkCount, State
from ..utils.validation import checked_integer, clamped
from .discard_log import summarizing_discards

DEAD = (State.DEAD_LETTERED,)

DISCARDED = "Discarded"
"""The reason of a dead letter that someone has stopped on purpose."""

MAX_PASSED = 10_000
"""Maximum referenced messages that a deletion with a limit skips to reach that limit."""


def lock_messages(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
    for_connection(connection).lookup.lock_messages(ids)


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A change of the messages in some states. Its functions are called in the order below."""

    states: Sequence[State] = ()
    skips_running: bool = False
    """True if the result lists the running messages, which a caller could expect to be changed."""
    skips_discarded: bool = False
    newest_first: bool = False
    """True if it ends messages. Ending the head of a group first would start the next one."""
    fills_limit: bool = False
    """True if a limit counts the changed messages, because only `change` knows which it skips."""
    batch: int = BATCH
    check_all: Callable[[str, Sequence[int]], None] | None = None
    """Raises for the selection as a whole. The other functions get one batch at a time."""
    check: Callable[[str, Sequence[int]], BulkCount] | None = None
    """Raises before anything is changed, or returns the messages to skip."""
    prepare: Callable[[str, Sequence[int]], set[int] | None] | None = None
    """Runs before the transaction; may return the ids that form the batch instead."""
    lock: Callable[[BaseDatabaseWrapper, Sequence[int]], object] | None = lock_messages
    """Keeps workers from changing the messages between the test of the selection and `change`."""
    change: Callable[[BaseDatabaseWrapper, Sequence[int], int], int]
    """Gets the connection, the ids and the time; returns the number of changed messages."""


@dataclass(slots=True)
class Selection:
    """The messages that an operation has yet to change, and its result so far."""

    using: str
    operation: Operation
    ids: deque[int]
    matching: QuerySet[Any] | None = None
    """The messages must still be among these. None if they were given by id."""
    until: int = 0
    """The time of the selection. A dead letter that has failed again since is skipped."""
    limit: int | None = None
    done: BulkCount = field(default_factory=BulkCount)
    test: Callable[[Sequence[int]], set[int]] | None = None
    """Replaces `matching` if SQL cannot decide: it returns those of the ids that still match."""

    @property
    def confirmed(self) -> list[int]:
        """The ids that a question is about: those within the limit."""
        return list(islice(self.ids, self.limit))

    def apply(self, progress: Callable[[int], object] | None = None) -> BulkCount:
        """Change the messages. `progress` is called after each batch with the number so far."""
        with summarizing_discards(self.using):
            for done in self.batches():
                if progress is not None:
                    progress(done)
        return self.done

    def batches(self) -> Iterator[BulkCount]:
        """Change one batch at a time, and yield the result so far."""
        sizes = batch_sizes(self.using)
        while self.ids and (room := self.limit - self.done if self.limit else BATCH):
            size = min(next(sizes), self.operation.batch, room)
            batch = within_bytes(self.using, list(islice(self.ids, size)))
            if chosen := self.operation.prepare and self.operation.prepare(self.using, batch):
                batch = [id for id in self.ids if id in chosen]
                self.ids = deque([*batch, *(id for id in self.ids if id not in chosen)])
            with yield_to_other_writers(self.using):
                self.done = self.done.plus(_change_batch(self.using, self, batch))
            for _ in batch:
                self.ids.popleft()
            yield self.done

    @property
    def has_condition(self) -> bool:
        return self.matching is not None or self.test is not None

    def still_matching(self, ids: Sequence[int]) -> set[int]:
        if self.matching is None or not ids:
            return self.test(ids) if self.test else set(ids)
        matching = self.matching.filter(state__in=self.operation.states)
        if tuple(self.operation.states) == DEAD:
            matching = matching.filter(finished_at__lte=timing.moment(self.until))
        return set(among(matching, ids).values_list("pk", flat=True))


@as_operation(retries=True)
def _change_batch(using: str, selection: Selection, ids: Sequence[int]) -> BulkCount:
    """Change one batch. A filter can be slow, so SQLite tests it before it takes the write lock."""
    operation, lookup = selection.operation, for_connection(connections[using]).lookup
    is_early = selection.has_condition and not connections[using].in_atomic_block
    before = lookup.snapshot(ids) if is_early else None
    unchanged = set() if before is None else selection.still_matching(ids)
    with write_transaction(using) as (connection, now):
        if operation.lock is not None and selection.has_condition:
            operation.lock(connection, ids)
        untested = ids
        if before is not None and (after := lookup.snapshot(ids)) is not None:
            untested = [id for id in ids if after.get(id) != before.get(id)]
        unchanged = unchanged.difference(untested) | selection.still_matching(untested)
        batch = [id for id in ids if id in unchanged]
        count = operation.change(connection, batch, now) if batch else 0
    return BulkCount(changed=[id for id in ids if id not in unchanged]).plus(count)


def apply_to_ids(using: str, operation: Operation, ids: Iterable[int]) -> BulkCount:
    """Change the messages with these ids, in this order."""
    return Selection(using, operation, deque(ids)).apply()


def select(messages: QuerySet[Any], operation: Operation, limit: int | None = None) -> Selection:
    """Select the messages to which the operation applies now.

    They are changed in the order of their ids, which is that of a group. `limit` takes the oldest.
    """
    if messages._fields is not None or messages.query.distinct_fields:  # type: ignore[attr-defined]
        raise TypeError("Messages cannot be changed after values() or distinct(*fields).")
    limit = None if limit is None else checked_integer(limit, "limit")
    using, messages = checked_connection(messages.db).alias, pin(messages.all())
    messages.query.select_for_update = False  # each batch takes its own locks
    until = time_of_selection(using) if tuple(operation.states) == DEAD else 0
    ids, skipped = _candidates(messages, operation, None if operation.fills_limit else limit)
    if limit and skipped.kept:
        ids, skipped = _candidates(messages, operation, clamped(limit + MAX_PASSED))
    if limit and operation.fills_limit:
        ids = _by_failure(messages, set(ids))
    else:
        ids = sorted(ids[:limit], reverse=operation.newest_first)
    matching = _for_batches(messages)
    if operation.skips_discarded:
        matching = matching.exclude(dead_letter_reason=DISCARDED)
    return Selection(using, operation, deque(ids), matching, until, limit, skipped)


def _candidates(
    messages: QuerySet[Any], operation: Operation, limit: int | None
) -> tuple[list[int], BulkCount]:
    """Return the ids to change, and those that are skipped."""
    ids, running, discarded = list[int](), list[int](), list[int]()
    states = (*operation.states, *[State.LOCKED] * operation.skips_running)
    columns = ["dead_letter_reason"] * operation.skips_discarded
    for id, state, *reason in _rows(messages, states, columns, limit):
        if state not in operation.states:
            running.append(id)
        else:
            (discarded if reason == [DISCARDED] else ids).append(id)
    skipped = BulkCount(discarded=discarded, running=running)
    skipped = skipped.plus(check(messages.db, operation, ids))
    kept = set(skipped.kept)
    return [id for id in ids if id not in kept], skipped


def _by_failure(letters: QuerySet[Any], ids: set[int]) -> list[int]:
    """Sort dead letters by their failures, except that those of one group stay in order."""
    rows = letters.filter(state=State.DEAD_LETTERED).order_by("finished_at", "pk")
    places, groups = [], defaultdict[object, list[int]](list)
    for id, queue, line in rows.values_list("pk", "queue", "line"):
        if id in ids:
            places.append(group := groups[id if line is None else (queue, line)])
            heappush(group, id)
    return [heappop(group) for group in places]


def check(using: str, operation: Operation, ids: Sequence[int]) -> BulkCount:
    """Raise if the operation refuses one of the messages; return those that it would skip."""
    skipped = BulkCount()
    if operation.check_all is not None:
        operation.check_all(using, ids)
    if operation.check is not None:
        for start in range(0, len(ids), BATCH):
            skipped = skipped.plus(operation.check(using, ids[start : start + BATCH]))
    return skipped


def _rows(
    messages: QuerySet[Any], states: Sequence[State], columns: Sequence[str], limit: int | None
) -> list[tuple[Any, ...]]:
    """Return the id, the state and the columns of the messages in these states, in one snapshot."""
    rows = messages.values_list("pk", "state", *columns)
    if limit and states[0] in (State.COMPLETED, State.DEAD_LETTERED):
        by_queue = ["queue"] * (states[0] == State.COMPLETED)  # as in its only index
        oldest = rows.filter(state=states[0]).order_by(*by_queue, "finished_at", "pk")
        return list(oldest[:limit])
    conditions = where.children if (where := messages.query.where).connector == "AND" else []
    depends_on_all_rows = messages.query.is_sliced or where.contains_over_clause
    if not (depends_on_all_rows or any(map(_is_by_id, conditions))):
        # Each index has only one state. PostgreSQL would read that of the results in vain.
        unread = [State.COMPLETED] * any(map(_rules_out_results, conditions))
        read = [state for state in states if state not in unread] or states
        first, *others = (rows.filter(state=state).order_by() for state in read)
        rows = first.union(*others, all=True) if others else first
    return sorted({row for row in rows if row[1] in states})


def _compares(condition: Any, column: str) -> bool:
    """Return True if the condition compares this column of the messages themselves with values."""
    if not (isinstance(condition, Exact | In) and condition.rhs_is_direct_value()):
        return False
    meta, left = get_model("Message")._meta, condition.lhs
    return isinstance(left, Col) and (left.alias, left.target.name) == (meta.db_table, column)


def _is_by_id(condition: Any) -> bool:
    return _compares(condition, "id") or isinstance(condition, HasId)


def _rules_out_results(condition: Any) -> bool:
    """Return True for `exclude(state="completed")`, and for a filter by other states."""
    is_excluded = getattr(condition, "negated", False) and len(condition.children) == 1
    lookup = condition.children[0] if is_excluded else condition
    return _compares(lookup, "state") and (State.COMPLETED in lookup.rhs) == is_excluded


def _for_batches(messages: QuerySet[Any]) -> QuerySet[Any]:
    """Keep the conditions that each batch tests again: those on the message itself.

    An earlier batch can change what a slice, a window or a subquery selects. A list of ids is slow.
    """
    matching = messages.all()
    matching.query.clear_limits()
    where = matching.query.where
    conditions = where.children if where.connector == "AND" else [where]
    own = [c for c in conditions if not (_is_by_id(c) or _reads_other_rows(c))]
    matching.query.where = WhereNode(own)
    return matching


def _reads_other_rows(expression: Any) -> bool:
    sources: list[Any] = getattr(expression, "get_source_expressions", list)()
    return isinstance(expression, Query | Window) or any(map(_reads_other_rows, sources))


def time_of_selection(using: str) -> int:
    """Return the time, or that of the newest dead letter if the clock has been set back."""
    letters = get_model("DeadLetter").unscoped.using(using).order_by("-finished_at")
    newest = letters.values_list("finished_at", flat=True).first()
    return max(timing.now_ms(), timing.epoch_ms(newest) if newest else 0)

"""The methods of query sets, such as retry, postpone and delete, on any filter."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import rule

from django_mqlite.models import Message
from django_mqlite.operations import changes
from django_mqlite.operations.bulk import select
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.timing import moment
from django_mqlite.types import BulkCount
from tests.model.book import UNFINISHED
from tests.model.dead_letters import DeadLetters
from tests.model.strategies import MODES, STORED_STATES, any_queue, few, filters, news, queues
from tests.model.values import Filter, New, Record
from tests.model.world import seconds

WAITING = UNFINISHED - {"locked"}

unfinished = st.sampled_from(sorted(UNFINISHED))
times = st.sampled_from([None, 0, 1_000, 20_000])
priorities = st.sampled_from([None, None, None, 0, 5])


def outcome(count: BulkCount) -> tuple[int, dict[str, list[int]]]:
    return int(count), {reason: sorted(ids) for reason, ids in count.skipped.items()}


def expected_outcome(count: int, **skipped: list[int]) -> tuple[int, dict[str, list[int]]]:
    return count, {reason: sorted(ids) for reason, ids in skipped.items() if ids}


class Changes(DeadLetters):
    """Change a selection, and compare the number and the reasons for skipping messages."""

    def selection(self, filter: Filter, state: str) -> tuple[Any, list[Record]]:
        """Return the query set and its messages by id. It probably has one in this state."""
        self.provide(filter.queue or "loose", state)
        ids = filter.indexes and self.world.ids(filter.indexes, state)
        until = filter.age and self.clock.ms - filter.age
        conditions = {
            "queue": filter.queue,
            "state": filter.state,
            "group_id": filter.group,
            "limit_key": filter.limit_key,
            "finished_at__lte": until and moment(until),
            "pk__in": ids,
        }
        records = [
            m
            for _, m in sorted(self.model.messages.items())
            if filter.queue in (None, m.queue)
            and STORED_STATES.get(filter.state) in (None, m.state)
            and filter.group in (None, m.new.group)
            and filter.limit_key in (None, m.new.limit_key)
            and (not until or 0 < m.finished_at <= until)
            and (not ids or m.id in ids)
        ]
        return Message.objects.filter(**{k: v for k, v in conditions.items() if v}), records

    def change_each(
        self, real: Callable[[], BulkCount], change: Callable[[int], bool], ids: Sequence[int]
    ) -> None:
        self.both(lambda: outcome(real()), lambda: expected_outcome(sum(map(change, ids))))

    @rule(filter=filters, state=unfinished, limit=few)
    def discard_selection(self, filter: Filter, state: str, limit: int | None) -> None:
        messages, records = self.selection(filter, state)
        real = select(messages, changes.DISCARD, limit).apply if limit else messages.discard
        self.change_each(real, self.model.discard, ids_in(records, UNFINISHED)[:limit])

    @rule(filter=filters, first=few)
    def activate_selection(self, filter: Filter, first: int | None) -> None:
        """Activate a query set or a slice, which also counts the messages in other states."""
        messages, records = self.selection(filter, "deferred")
        messages = messages.order_by("pk")[:first]
        self.change_each(messages.activate, self.model.activate, [m.id for m in records[:first]])

    @rule(filter=filters, state=st.sampled_from(sorted(STORED_STATES.values())))
    def delete_selection(self, filter: Filter, state: str) -> None:
        messages, records = self.selection(filter, state)

        def expected() -> tuple:
            deleted = [m for m in records if m.state != "locked"]
            for record in deleted:
                self.model.delete(record, "deleted")
            return expected_outcome(len(deleted), running=ids_in(records, {"locked"}))

        self.both(lambda: outcome(messages.delete()[0]), expected)

    @rule(filter=filters, limit=few, back=st.booleans())
    def purge_selection(self, filter: Filter, limit: int | None, back: bool) -> None:
        messages, records = self.selection(filter, "dead_lettered")
        if back:
            self.step_back_an_hour()
        self.both(
            lambda: select(messages, changes.PURGE, limit).apply(),
            lambda: self.model.purge([m.id for m in oldest_dead(records)][:limit]),
        )

    @rule(
        filter=filters,
        into=st.sampled_from([None, None, *MODES]),
        rate=st.sampled_from([None, None, 2]),
        discarded=st.booleans(),
        limit=few,
        back=st.booleans(),
    )
    def retry(
        self,
        filter: Filter,
        into: str | None,
        rate: int | None,
        discarded: bool,
        limit: int | None,
        back: bool,
    ) -> None:
        messages, records = self.selection(filter, "dead_lettered")
        options: dict[str, Any] = {"into": into, "rate": rate, "discarded": discarded}
        if back:
            self.step_back_an_hour()

        def real() -> tuple:
            if limit:
                return outcome(select(messages, retrying("default", **options), limit).apply())
            return outcome(messages.retry(**options))

        def expected() -> tuple:
            dead = oldest_dead(records) if limit else records
            stopped = [m.id for m in dead if m.reason == "Discarded" and not discarded]
            ids = [id for id in ids_in(dead, {"dead_lettered"}) if id not in stopped]
            count = first = 0
            # A dead letter that is skipped does not count towards the limit.
            while batch := ids[first : limit and first + limit - count]:
                moved = self.model.redrive(
                    batch, into=into, interval=500 if rate else 0, first=first
                )
                count, first = count + self.redriven(moved), first + len(batch)
            left = ids_in(list(self.model.messages.values()), {"dead_lettered"})
            duplicates = [id for id in ids[:first] if id in left]
            return expected_outcome(count, discarded=stopped, duplicates=duplicates)

        self.both(real, expected)

    @rule(filter=filters, run_after=times, priority=priorities, queue=st.none() | any_queue)
    def reschedule(
        self, filter: Filter, run_after: int | None, priority: int | None, queue: str | None
    ) -> None:
        if run_after is None and priority is None and queue is None:
            run_after = 5_000
        messages, records = self.selection(filter, "deferred" if run_after else "scheduled")
        values = {"run_after": seconds(run_after), "priority": priority, "queue": queue}

        def expected() -> tuple:
            waiting = [m for m in records if m.state in WAITING]
            if queue:
                self.model.require_queue(queue)
            self.model.check_rescheduled(waiting, priority, queue)
            skipped = self.model.immovable(waiting, queue) if queue else {}
            changed = [m for m in waiting if all(m.id not in ids for ids in skipped.values())]
            if queue:
                moving = [m for m in changed if m.queue != queue]
                self.world.moved.update(m.id for m in moving)
                self.model.move(moving, queue)
            at = None if run_after is None else self.clock.ms + run_after
            for record in changed:
                self.model.reschedule(record, at, priority)
            return expected_outcome(len(changed), running=ids_in(records, {"locked"}), **skipped)

        self.both(lambda: outcome(messages.reschedule(**values)), expected)

    @rule(filter=filters, run_after=st.sampled_from([1_000, 20_000]))
    def postpone(self, filter: Filter, run_after: int) -> None:
        messages, records = self.selection(filter, "scheduled")

        def expected() -> tuple:
            at = self.clock.ms + run_after
            timed = [m for m in records if m.state in ("active", "scheduled")]
            scheduled = [m for m in timed if m.state == "scheduled" and not m.awaits_token]
            later = [m.id for m in scheduled if m.visible_at > at]
            for record in timed:
                if record.id not in later:
                    self.model.reschedule(record, at, None)
            running, waiting = ids_in(records, {"locked"}), ids_in(records, {"deferred"})
            count = len(timed) - len(later)
            return expected_outcome(count, running=running, waiting=waiting, later=later)

        self.both(lambda: outcome(messages.postpone(seconds(run_after))), expected)

    @rule(
        source=queues,
        into=queues,
        many=st.lists(news, min_size=2, max_size=4),
        claimed=st.sampled_from(["neither", "source", "into"]),
        run_after=times,
    )
    def move_into_a_busy_group(
        self, source: str, into: str, many: Sequence[New], claimed: str, run_after: int | None
    ) -> None:
        """Move messages between the messages of their group in another queue."""
        for number, new in enumerate(many):
            grouped = replace(new, group=new.group or "a", priority=0, ttl=new.ttl or None)
            self.enqueue(into if number % 2 else source, grouped)
        if claimed != "neither":
            self.claim(source if claimed == "source" else into, 1, None, None)
        self.reschedule(Filter(queue=source), run_after, None, into)
        self.claim(into, 4, None, None)


def ids_in(records: Sequence[Record], states: Collection[str]) -> list[int]:
    return [m.id for m in records if m.state in states]


def oldest_dead(records: Sequence[Record]) -> list[Record]:
    dead = [m for m in records if m.state == "dead_lettered"]
    return sorted(dead, key=lambda m: (m.finished_at, m.id))

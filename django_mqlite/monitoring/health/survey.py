"""The facts that several rules need. Each is read once, and most only if a rule asks for them."""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import nullcontext, suppress
from functools import cache, cached_property
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction

from ... import timing
from ...conf import InvalidSettings, Settings, get_settings
from ...exceptions import MqliteError
from ...handlers.periodic import all_schedules, import_errors, may_lack_schedules
from ...limits import KeyLimits, KeyState, Pause, Window
from ...limits.pauses import scope_of
from ...queue.support.base import get_model
from ...queue.upkeep.dropped_ticks import dropped_ticks
from ...queue.upkeep.storage import DatabaseFile, DatabaseServer
from ...queue.workers import parse_object, registered_workers, split_by_life
from ...recurrence import Schedule, schedule_of
from ...schedules.records import StoredSchedules, stored_schedules
from ...schedules.statuses import runtime_findings
from ...store import for_connection
from ...store.base.rows import MessageStatus
from ...store.base.rules import RECEIPT_LIFE_MS, RUNTIME_PREFIX
from ...types import BlockingHead, Counters, TaskWarning, WorkerRecord
from ...utils.formatting import format_duration
from ...utils.validation import NAME
from ..inspection.explain.message import has_handler
from ..inspection.task_warnings import MAX_CHECKED, task_warnings
from ..lists import fewest_starts, one_per_start, ready_since
from ..pace import bursts_at_rate, calls_per_period, reached_windows
from ..statistics.deaths import dead_workers, has_worked
from ..statistics.delivery_stats import SERIES, counted_deliveries, periods
from ..statistics.task_counts import TaskCounts, from_json
from ..store.calls import RunningMessage, calls_store
from ..store.explain import explain_store
from ..store.health import ALERTS, STOPS, DueQueue, FailedMessage, Settles, health_store
from ..store.held_work import Hold, held_work_store
from ..store.key_usage import key_usage_store
from ..store.queue_counts import queue_counts_store
from ..store.statistics import statistics_store

DEAD_LETTERS_COUNT_MS = 86_400_000
"""The time for which a dead letter is a sign that its task fails."""

FROZEN_AFTER_MS = 30_000
"""A worker that has missed two heartbeats is not waited for."""


class Symptom(NamedTuple):
    """The observation of a check. A slow one that `is_usual` stays a warning."""

    text: str
    advice: str
    queue: str = ""
    task: str = ""
    schedule: str = ""
    message: int | None = None
    lasted_ms: float = math.inf
    is_usual: bool = False


class Head(NamedTuple):
    wait: BlockingHead
    call: FailedMessage


def _scopes(call: Call) -> list[str]:
    return list(filter(None, (scope_of(key=call.limit_key), scope_of(group=call.group_id))))


class Schedules:
    """The schedules that this code declares, and the state of those created at run time."""

    def __init__(self, using: str, *, due_before: int) -> None:
        self._using = using
        self.declared: Mapping[str, Schedule] = {}
        try:
            self.declared, self.errors = all_schedules(), import_errors()
            self.may_lack = may_lack_schedules()
        except (ImproperlyConfigured, MqliteError) as error:
            self.errors, self.may_lack = [str(error)], True
        paused, self.failing, self.due = runtime_findings(using, due_before=due_before)
        self.paused = (*filter(self.is_paused, sorted(self.declared)), *paused)
        self.drops = dropped_ticks(using)

    @cached_property
    def stored(self) -> StoredSchedules:
        return stored_schedules(self._using)

    def is_paused(self, name: str) -> bool:
        return bool((latest := self.stored.latest(name)) and latest.paused)

    def deleted(self, names: Iterable[str]) -> set[str]:
        """Return those of the names that neither this code, the workers nor the database have."""
        if unknown := set(names) - self.declared.keys():
            unknown -= {name for name in self.stored.records if not self.is_paused(name)}
        keys = {RUNTIME_PREFIX + name: name for name in filter(NAME.fullmatch, unknown)}
        rows = get_model("Schedule").unscoped.using(self._using).filter(pk__in=keys)
        return unknown - {keys[key] for key in rows.values_list("pk", flat=True)}


MIN_ALLOWED = 10
"""With fewer deliveries than this, one slow call would look like a queue below its rate."""

MEASURED_PERIODS = 3
"""This many periods of a rate contain two whole bursts, wherever they begin."""


class Pace(NamedTuple):
    """The deliveries that a rate has lately allowed, and those that were settled."""

    allowed: float
    settled: int


class Names(NamedTuple):
    """The queue, the key and the group of a call that is not stored."""

    queue: str
    limit_key: str | None
    group_id: str | None


type Call = FailedMessage | RunningMessage | MessageStatus | Names


class Survey:
    """The state of the queues at one time. Reads only.

    `queues` and `failures` leave out what is paused; `all_queues` and `all_failures` do not.
    """

    database: DatabaseFile | DatabaseServer | None = None
    """Only `doctor` provides these facts, and its checks may then take longer."""
    may_have_waiting = True
    """False if the caller has counted no scheduled or deferred message."""

    def __init__(self, using: str, *, max_age_ms: int | None = None) -> None:
        settings = Settings()
        with suppress(InvalidSettings):  # `doctor` reports them with the system checks
            settings = get_settings()
        self.using, self.queue_ages = using, settings.health_queue_ages
        self.configured_age = settings.health_max_age_ms
        self._max_age = settings.health_max_age_ms if max_age_ms is None else max_age_ms
        self._slow_age = settings.health_slow_age_ms if max_age_ms is None else max_age_ms
        self.connection = connections[using]
        self._store = health_store(self.connection)
        self.workers = registered_workers(using)
        self.live, self.silent = split_by_life(self.workers)
        self.now, self.counts = timing.now_ms(), cache(self._counts)
        self._settles = cache(self._last_settles)
        self._holds: dict[tuple[str, str], Hold | None] = {}
        self.horizon = self.now + timing.CLOCK_TOLERANCE_MS
        """Later times come from a clock that ran ahead. They are not signs of recent activity."""
        # On SQLite, a transaction would take the write lock.
        is_server = self.connection.vendor == "postgresql"
        with transaction.atomic(using) if is_server else nullcontext():
            self._store.avoid_jit()
            self.all_queues = self._store.due_queues(now=self.now)
            self.all_failures = self._store.failures(
                now=self.now,
                long_ago=self.now - self._max_age - 1,
                died_after=self.now - DEAD_LETTERS_COUNT_MS,
                limit=MAX_CHECKED,
            )
        self.queues = {
            name: self._in_lists(name, queue)
            for name, queue in self.all_queues.items()
            if not queue.limits.is_paused
        }
        self._read_holds(self.all_failures.values())
        self.failures = {id: c for id, c in self.all_failures.items() if not self._is_excused(c)}
        cancellations = for_connection(self.connection).cancellations
        has_discarded = any(queue.discarded for queue in self.queues.values())
        self.discarded = cancellations.stored() if has_discarded else []
        self.unstopped = one_per_start(self.discarded, lambda call: call.lock_token)
        self.schedules = Schedules(using, due_before=self.now - self._max_age)

    def _in_lists(self, name: str, queue: DueQueue) -> DueQueue:
        """Count lists instead of their calls, from the time when they are ready.

        A list that is still filling needs a worker all the same.
        """
        if (since := ready_since(self.connection, name, queue.work, now=self.now)) is None:
            return queue._replace(claimable_since=self.now, due_since=self.now, ready=0)
        return queue._replace(
            claimable_since=max(queue.claimable_since, since),
            due_since=max(queue.due_since, since),
            ready=fewest_starts(name, queue.ready),
        )

    def _is_excused(self, call: FailedMessage) -> bool:
        """Return whether an operator has paused the call, or it has expired during a pause."""
        if call.queue not in self.queues:
            return True
        is_paused = any(pause.requested_by is None for pause in self.pauses_of(call))
        return is_paused or (call.has_expired and self.was_paused(call, at=call.finished_at))

    def pauses_of(self, call: Call) -> list[Pause]:
        """Return the pauses of the call's key and group."""
        return [pause for hold in self._holds_of(call) for pause in hold.pauses]

    def free_at(self, call: Call) -> int:
        """Return the past or future end of the last pause of the call's key and group, or 0."""
        return max((hold.free_at for hold in self._holds_of(call)), default=0)

    def was_paused(self, call: Call, *, at: int) -> bool:
        """Return whether a pause may have held the call then, or its queue has changed since."""
        return at <= max(self.free_at(call), self.queues[call.queue].changed_at)

    def _holds_of(self, call: Call) -> list[Hold]:
        self._read_holds([call])
        return [hold for scope in _scopes(call) if (hold := self._holds.get((call.queue, scope)))]

    def _read_holds(self, calls: Iterable[Call]) -> None:
        missing: dict[str, set[str]] = defaultdict(set)
        for call in calls:
            queue = self.queues.get(name := call.queue)
            if queue and (queue.has_key_rules or queue.last_resume):
                missing[name] |= {s for s in _scopes(call) if (name, s) not in self._holds}
        for name, scopes in missing.items():
            holds = held_work_store(self.connection).holds(name, scopes, now=self.now)
            self._holds |= {(name, scope): holds.get(scope) for scope in scopes}

    def key_states(self, queue: str, keys: Collection[str]) -> dict[str, KeyState]:
        defaults = self.queues[queue].limits.keys or KeyLimits()
        rules = for_connection(self.connection).key_rules
        return rules.key_states(queue, keys, defaults, now=self.now)

    def status_of(self, id: int) -> MessageStatus | None:
        return explain_store(self.connection).message_status(id, now=self.now)

    def slow_age(self, queue: str) -> int:
        """Return the milliseconds after which slow work is a problem."""
        return self.queue_ages.get(queue, self._slow_age)

    def max_age(self, queue: str = "") -> int:
        """Return the milliseconds after which stopped work is a problem."""
        return min(self._max_age, self.slow_age(queue))

    def is_old(self, since: int, queue: str = "") -> bool:
        return self.now - since > self.max_age(queue)

    def age(self, since: int) -> str:
        """Return the time since then as text, in whole seconds."""
        return format_duration(max(1, (self.now - since) // 1000) * 1000)

    def symptom(self, text: str, advice: str, since: int | None = None, **words: Any) -> Symptom:
        """Fill in the texts. The words `queue`, `task`, `schedule` and `id` name the subject."""
        words.setdefault("time", self.age(since or 0))
        queue, task, schedule = (words.get(name) or "" for name in ("queue", "task", "schedule"))
        id, lasted_ms = words.get("id"), math.inf if since is None else self.now - since
        return Symptom(text % words, advice % words, queue, task, schedule, id, lasted_ms)

    @cached_property
    def last_stop(self) -> int:
        return at if (at := self._store.last_stop()) <= self.horizon else 0

    @cached_property
    def stops(self) -> Mapping[str, int]:
        return {queue: at for queue, at in self._store.times(STOPS).items() if at <= self.horizon}

    @cached_property
    def gone(self) -> list[WorkerRecord]:
        """The workers that are silent, or have died in the last hour."""
        return [*self.silent, *dead_workers(self.using, self.workers)]

    def is_restarting(self, queue: str) -> bool:
        """Return whether a worker has just been stopped, or killed as deployments also do."""
        times = [w.seen_at for w in self.gone if queue in w.queues and has_worked(w)]
        is_killed = any(0 <= self.now - at <= min(60_000, self.max_age(queue)) for at in times)
        return is_killed or not self.is_old(self.stops.get(queue, 0), queue)

    def has_open_alert(self, queue: str) -> bool:
        """Return whether the last check by a worker found a problem with the queue."""
        alert = parse_object(self._store.record(ALERTS)).get(f"queue {queue}")
        return isinstance(alert, dict) and not alert.get("gone_at")

    def serving(self, queue: str) -> list[WorkerRecord]:
        return [worker for worker in self.live if queue in worker.queues]

    def has_consumer(self, queue: str) -> bool:
        """Return whether a worker serves the queue, or another program is working on it."""
        return bool(
            self.serving(queue)
            or any(call.queue == queue and not call.is_of_worker for call in self.running)
            or not self.is_old(self._settles_of(queue)[False].last_at, queue)
        )

    def moved_at(self, queue: str) -> int:
        """Return the time of the queue's last claim, settle or discard that is still known."""
        times = [call.locked_at for call in self.running if call.queue == queue]
        times += [call.discarded_at for call in self.discarded if call.queue == queue]
        times += [worker.succeeded_at.get(queue, 0) for worker in self.live]
        times = [at for at in times if at <= self.horizon]
        return max(*times, *(settles.last_at for settles in self._settles_of(queue)))

    def keeps_rate(self, queue: str) -> bool:
        """Return whether the queue has lately moved at half of one of its rates or more.

        The starts of a short period do not show that, because one busy second uses it up.
        """
        limits = self.queues[queue].limits
        quota, reached = limits.quota, reached_windows(limits.quota, limits.next_cost)
        for window in quota.windows:
            is_used = window in reached or 2 * window.used >= window.rate.count
            if is_used and window.rate.period_ms >= self._max_age:
                return True
            if (pace := self._pace(queue, window)) is None:
                if bursts_at_rate(quota, [window]):
                    return True
            elif pace.allowed <= 2 * pace.settled:
                return True
        return False

    def misses_rate(self, queue: str) -> bool:
        """Return whether the queue has settled less than half of what its rates allow."""
        paces = [self._pace(queue, window) for window in self.queues[queue].limits.quota.windows]
        allowed = min((pace.allowed for pace in paces if pace), default=0)
        return allowed >= MIN_ALLOWED and not self.keeps_rate(queue)

    def _pace(self, name: str, window: Window) -> Pace | None:
        """Measure over several bursts; return None if the settles are not kept for that long."""
        queue, period_ms = self.queues[name], window.rate.period_ms
        if MEASURED_PERIODS * period_ms > RECEIPT_LIFE_MS:
            return None
        span = min(max(self._max_age, MEASURED_PERIODS * period_ms), RECEIPT_LIFE_MS)
        calls = calls_per_period(queue.limits.quota, window, cost=queue.limits.next_cost)
        allowed = calls * min(span, max(self._max_age, self.now - queue.due_since)) / period_ms
        return Pace(allowed, sum(settles.number for settles in self._settles_of(name, span)))

    def _settles_of(self, queue: str, span: int = 0) -> list[Settles]:
        """Return the recent settles of other programs, and those of workers."""
        settles = self._settles(span or self._max_age)
        return [settles.get((queue, of_worker), Settles()) for of_worker in (False, True)]

    def _last_settles(self, span: int) -> Mapping[tuple[str, int], Settles]:
        return self._store.last_settles(since=self.now - span, until=self.horizon)

    @cached_property
    def running(self) -> list[RunningMessage]:
        """The running messages and lists, the longest first. Paused queues fill slots too."""
        return calls_store(self.connection).longest_running(now=self.now)

    @cached_property
    def long_calls(self) -> list[RunningMessage]:
        calls = self.running if any(queue.has_leases for queue in self.queues.values()) else []
        return [c for c in calls if c.queue in self.queues and self.is_old(c.locked_at, c.queue)]

    @cached_property
    def task_warnings(self) -> list[TaskWarning]:
        gone = {worker.worker for worker in self.silent}
        running = [call for call in self.running if call.worker not in gone]
        return task_warnings(self.using, self.live, running, has_waiting=self.may_have_waiting)

    @cached_property
    def heads(self) -> list[Head]:
        """The heads that due messages wait for, unless they have to wait themselves.

        These are the one before each queue's oldest blocked message, and a sample of the others.
        """
        names = {id: name for name, queue in self.queues.items() if (id := queue.oldest_blocked)}
        for name in [*names.values()]:
            names |= dict.fromkeys(self._store.followers(name, limit=MAX_CHECKED), name)
        if not names:
            return []
        followers = {id for call in self.discarded for id in call.followers}
        found = queue_counts_store(self.connection).blocking_heads([*names]).values()
        heads = [head for head in found if not (head.is_waiting_run or head.id in followers)]
        calls = self._store.failures_by_id(head.id for head in heads)
        self._read_holds(calls.values())
        return [Head(head, calls[head.id]) for head in heads if head.id in calls]

    def first_due_at(self, queue: str) -> int | None:
        return self._store.first_due_at(queue, now=self.now)

    def due_since(self, queue: str, *, skipped: int) -> int:
        return self._store.due_since(queue, skipped=skipped)

    def key_waits_since(self, queue: str, key: str | None) -> int:
        """Return since when a message has waited for the calls that fill the key, or else now."""
        if key is None or queue not in self.queues or not self.queues[queue].limits.keys:
            return self.now
        state = self.key_states(queue, [key])[key]
        if not (limit := state.limits.max_in_flight) or state.pauses or not state.quota.tokens:
            return self.now
        starts = [c.locked_at for c in self.running if (c.queue, c.limit_key) == (queue, key)]
        starts += [c.discarded_at for c in self.unstopped if (c.queue, c.limit_key) == (queue, key)]
        due_at = len(starts) >= limit and key_usage_store(self.connection).next_due_at(queue, key)
        return max(due_at or self.now, *starts)

    @cached_property
    def orphaned_ticks(self) -> set[int]:
        """The failed ticks of deleted schedules. No later success could end their problem."""
        ticks = (call for call in self.failures.values() if call.tick_properties)
        names = {call.id: schedule_of(parse_object(call.tick_properties)) for call in ticks}
        deleted = self.schedules.deleted(filter(None, names.values()))
        return {id for id, name in names.items() if name in deleted}

    @cached_property
    def counters(self) -> Counters:
        return counted_deliveries(self.using)

    def is_counted(self, queue: str, task: str | None) -> bool:
        """Return whether workers run this work. Other consumers do not count their successes."""
        return bool(task or self.serving(queue) or has_handler(self.using, queue))

    def _counts(self, queue: str, task: str | None) -> TaskCounts:
        """Return the counted runs of a task; none for a handler."""
        return from_json(task and statistics_store(self.connection).task_counts(task, queue))

    def last_success(self, queue: str, task: str | None) -> int:
        """Return a time after which workers have counted no success of the task or handler.

        A handler, and a task without its own counts, is judged by its queue. Once the worker of
        the last success has gone, only the minute is known.
        """
        counts = self.counts(queue, task)
        if counts.last_runs:
            return counts.last_success_ms
        known = max((worker.succeeded_at.get(queue, 0) for worker in self.workers), default=0)
        for name in ("minutes", "half_hours"):
            recent = periods(self.counters, name, queue, now=self.now)
            if starts := [period.began_ms for period in recent if period.completed]:
                return known if known >= starts[-1] else starts[-1] + SERIES[name].period_ms
        return known

    def has_counts_after(self, queue: str, since: int) -> bool:
        """Return whether the queue's workers would have stored the successes after that time."""
        times = (worker.seen_at for worker in self.serving(queue))
        stored_at = min((at for at in times if self.now - at < FROZEN_AFTER_MS), default=self.now)
        return stored_at - since > self.max_age(queue) / 2

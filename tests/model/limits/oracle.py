"""The promises of docs/limits.md, as checks on a plain list of calls.

Times are epoch milliseconds, and a rate is a count and a period in milliseconds.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.model import periods
from tests.model.periods import Start, Starts
from tests.model.values import Rate

QUEUE = ("queue", None)

type Scope = tuple[str, str | None]
"""QUEUE, ("key", KEY) or ("group", GROUP)."""


class Limits(NamedTuple):
    """The limits of the queue or of a key, named like their options; None means not set."""

    max_in_flight: int | None = None
    rate: tuple[Rate, ...] | None = None
    cost_rate: tuple[Rate, ...] | None = None

    @property
    def longest_period(self) -> int:
        return periods.longest([*(self.rate or ()), *(self.cost_rate or ())])


@dataclass(kw_only=True, eq=False)
class Call:
    id: int = 0
    key: str | None
    group: str | None
    cost: int
    priority: int
    due: int
    is_running: bool = False
    started_at: int = 0

    @property
    def owners(self) -> list[Scope]:
        """The scopes whose limits count this call."""
        return [QUEUE, ("key", self.key)] if self.key else [QUEUE]


@dataclass(kw_only=True)
class Oracle:
    """The unfinished calls of one queue in the order of their enqueues, its limits and pauses."""

    now: int
    calls: dict[int, Call] = field(default_factory=dict)
    of_queue: Limits = field(default_factory=Limits)
    per_key: Limits = field(default_factory=Limits)
    own: dict[str | None, Limits] = field(default_factory=dict)
    starts: dict[Scope, Starts] = field(default_factory=lambda: defaultdict(list))
    pauses: dict[tuple[Scope, str], float] = field(default_factory=dict)
    """The end of each pause, by its scope and by "operator" or "task"."""
    reached: Counter[str] = field(default_factory=Counter)

    def limits(self, owner: Scope) -> Limits:
        if owner == QUEUE:
            return self.of_queue
        own = self.own.get(owner[1], Limits())
        return Limits(*(a or b for a, b in zip(own, self.per_key, strict=True)))

    @contextmanager
    def changing_limits(self) -> Iterator[None]:
        before = {owner: self.limits(owner) for owner in self.starts}
        yield
        for owner, old in before.items():
            if old != (new := self.limits(owner)):
                lengths = old.longest_period, new.longest_period
                self.starts[owner] = periods.after_change(self.starts[owner], *lengths)

    # Pauses

    def request_pause(self, scope: Scope, until: int) -> None:
        self.pauses[scope, "task"] = max(until, self.pauses.get((scope, "task"), 0))

    def resume(self, scope: Scope) -> None:
        self.pauses = {kind: end for kind, end in self.pauses.items() if kind[0] != scope}

    def is_paused(self, scope: Scope) -> bool:
        return any(self.pauses.get((scope, by), 0) > self.now for by in ("operator", "task"))

    # What holds a call back

    def is_too_costly(self, call: Call) -> bool:
        rates = (rate for owner in call.owners for rate in self.limits(owner).cost_rate or ())
        return any(call.cost > count for count, _ in rates)

    def obstacles(self, call: Call, *, with_slack: bool) -> Iterator[str]:
        """Yield what must hold the call back; `with_slack` adds the rates that may do so."""
        if call.is_running or call.due > self.now:
            yield "its time"
        if call.group and call is not next(c for c in self.calls.values() if c.group == call.group):
            yield "its group"
        for scope in (*call.owners, ("group", call.group)):
            if self.is_paused(scope):
                yield f"a pause of the {scope[0]}"
        yield from self.reached_limits(call, with_slack=with_slack)

    def reached_limits(self, call: Call, *, with_slack: bool) -> Iterator[str]:
        left = periods.least_left if with_slack else periods.most_left
        for owner in call.owners:
            limits, starts = self.limits(owner), self.starts[owner]
            running = sum(c.is_running and owner in c.owners for c in self.calls.values())
            if running >= (limits.max_in_flight or math.inf):
                yield f"max_in_flight of the {owner[0]}"
            if any(left(starts, rate, self.now) < 1 for rate in limits.rate or ()):
                yield f"a rate of the {owner[0]}"
            costs = (left(starts, rate, self.now, of_cost=True) for rate in limits.cost_rate or ())
            if call.cost > min(costs, default=math.inf):
                yield f"a cost rate of the {owner[0]}"

    def may_wait_behind(self, call: Call, other: Call) -> bool:
        """Return whether the other call may be saving up a cost rate that the two share.

        A higher priority passes it in the queue, but not while their key waits for it.
        """
        if self.is_too_costly(other):
            return False
        if not all("rate" in why for why in self.obstacles(other, with_slack=False)):
            return False
        shared = [owner for owner in call.owners if owner in other.owners]
        shared = shared[1:] if call.priority > other.priority else shared
        reasons = set(self.obstacles(other, with_slack=True))
        return any(f"a cost rate of the {owner[0]}" in reasons for owner in shared)

    def owed(self) -> list[Call]:
        """Return the calls of which a claim has to start one."""
        calls = self.calls.values()
        allowed = [call for call in calls if not any(self.obstacles(call, with_slack=True))]
        return [c for c in allowed if not any(self.may_wait_behind(c, other) for other in calls)]

    def note_reasons(self) -> None:
        """Count the reasons that alone hold a call back, so that a test can require each."""
        for call in self.calls.values():
            if len(reasons := list(self.obstacles(call, with_slack=False))) == 1:
                self.reached[reasons[0]] += 1

    # Events

    def start(self, call: Call) -> None:
        obstacles = list(self.obstacles(call, with_slack=False))
        assert not obstacles, f"{call} has started despite {obstacles}"
        call.is_running, call.started_at = True, self.now
        for owner in call.owners:
            if period := (limits := self.limits(owner)).longest_period:
                start = Start(self.now, self.now, call.cost, period, 0, bool(limits.cost_rate))
                self.starts[owner] = [*self.starts[owner], start]

    def give_back(self, call: Call) -> None:
        """The claim no longer has to count. It still may, if the limits have changed since."""
        call.is_running = False
        for owner in call.owners:
            starts = self.starts[owner] = list(self.starts[owner])
            same = [
                s for s in starts if (s.at, s.cost) == (call.started_at, call.cost) and s.kept_for
            ]
            if same:
                starts[starts.index(same[0])] = same[0]._replace(kept_for=0)

    def fail(self, call: Call) -> None:
        assert self.is_too_costly(call), f"{call} has failed although its cost is allowed"
        del self.calls[call.id]
        self.reached["CostTooHigh"] += 1

    def moments(self) -> list[int]:
        """Return the future times at which a delay, a pause or the period of a start ends."""
        ends = {call.due for call in self.calls.values()}
        ends |= {int(end) for end in self.pauses.values() if end < math.inf}
        for owner, starts in self.starts.items():
            limits = self.limits(owner)
            for rate in (*(limits.rate or ()), *(limits.cost_rate or ())):
                ends |= {
                    at for s in starts for at in (s.at + rate[1], periods.forgotten_at(s, rate))
                }
        return sorted(end for end in ends if end > self.now)

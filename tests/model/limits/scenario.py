"""Random steps on a real queue, each of which the oracle judges.

A failing test prints the steps that it has taken.
"""

import math
from collections import Counter
from random import Random
from typing import Any

import pytest

from django_mqlite import CostRefused, enqueue
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.delivery.settle import NotStarted, settle_message
from django_mqlite.queue.limits.pauses import end_pauses
from django_mqlite.testing import FakeClock
from django_mqlite.types import Abandonment
from django_mqlite.worker.upkeep.reaper import run_all
from tests.model.limits.oracle import QUEUE, Call, Limits, Oracle, Scope
from tests.support.operations import activate

KEYS = ("a", "b", "c")
GROUPS = ("a", "g", "h")
"""The group "a" has the name of a key."""

COSTS = (0, 1, 1, 1, 2, 3, 5, 9, 14)
LENGTHS = (1, 40, 400, 1_000, 3_000, 10_000)
CHOICES = Limits(
    max_in_flight=(1, 2, 4),
    rate=(((1, 600),), ((3, 1_000),), ((5, 10_000),), ((2, 1_000), (6, 10_000))),
    cost_rate=(((8, 1_000),), ((15, 4_000),), ((20, 10_000),), ((10, 1_000), (30, 10_000))),
)
WEIGHTS = {
    "arrive": 8, "work": 10, "settle": 8, "advance": 7, "reap": 1, "pause": 2, "resume": 2,
    "change_queue": 1, "change_defaults": 1, "change_key": 1, "outage": 1, "hold_a_newcomer": 1,
}  # fmt: skip


def options_of(limits: Limits, suffix: str = "") -> dict[str, Any]:
    """Return the limits as configure() takes them, with the periods in seconds."""
    return {
        name + suffix: [(n, ms / 1_000) for n, ms in value] if isinstance(value, tuple) else value
        for name, value in limits._asdict().items()
    }


class Scenario:
    """A new queue. A third of the scenarios have no steps that would make its keys take turns."""

    def __init__(self, seed: int, clock: FakeClock, reached: Counter[str]) -> None:
        self.chance, self.clock = Random(seed), clock
        self.queue = Queue.objects.create_queue(f"jobs-{seed}", lock_duration=3_600)
        self.oracle = Oracle(now=clock.ms, reached=reached)
        self.running: list[Message] = []
        self.uses_keys = seed % 3 > 0

    def run(self, steps: int) -> None:
        first = [
            "change_queue",
            *self.chance.sample(["change_defaults", "change_key", "arrive"], 2),
        ]
        for name in first + self.chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=steps):
            getattr(self, name)()
        self.finish()

    def log(self, *facts: object) -> None:
        print(self.clock.ms % 10**7, *facts)

    def move_clock(self, to: int) -> None:
        self.clock.ms = self.oracle.now = to

    # Calls

    def arrive(self) -> None:
        choice = self.chance.choice
        key = choice([*KEYS, "a", None])
        for _ in range(choice([1, 2, 4])):
            group = choice([*GROUPS, *[None] * 5])
            priority = 0 if group else choice([0] * 7 + [1])
            due = self.clock.ms + choice([0] * 9 + [choice(LENGTHS)])
            self.store(Call(key=key, group=group, cost=choice(COSTS), priority=priority, due=due))

    def store(self, call: Call) -> None:
        options = {"limit_key": call.key, "group_id": call.group, "priority": call.priority}
        options |= {"cost": call.cost, "delay": (call.due - self.clock.ms) / 1_000}
        if self.oracle.is_too_costly(call):
            with pytest.raises(CostRefused):
                enqueue(self.queue.name, None, **options)
            self.oracle.reached["CostRefused"] += 1
            return
        call.id = enqueue(self.queue.name, None, **options).pk
        self.oracle.calls[call.id] = call
        self.log("enqueue", call)

    def work(self, limit: int | None = None) -> None:
        """Claim as a worker does, after a sweep and a query, or as a program does, without."""
        limit, oracle, name = (
            limit or self.chance.choice([1, 2, 3, 20]),
            self.oracle,
            self.queue.name,
        )
        activate()
        if self.chance.random() < 0.7:
            end_pauses("default", limit=99)
            assert name in claimable("default") or not oracle.owed(), "no worker would claim"
        messages = Message.objects.claim(name, limit=limit)
        self.log("claim", limit, [message.pk for message in messages])
        failures = list(DeadLetter.objects.filter(queue=name, pk__in=oracle.calls))
        for failed in failures:
            assert failed.dead_letter_reason == "CostTooHigh"
            oracle.fail(oracle.calls[failed.pk])
        for message in messages:
            oracle.start(oracle.calls[message.pk])
        self.running += messages
        if failures and name in claimable("default"):
            return  # the next call of a failed one's group may need another claim
        if len(messages) < limit:
            assert not oracle.owed(), "the claim has left a call that all limits allow"
            oracle.note_reasons()
        if not messages:
            assert name not in claimable("default"), "a worker would claim without a pause"

    def settle(self) -> None:
        self.chance.shuffle(self.running)
        for _ in range(min(len(self.running), self.chance.choice([1, 2, 9]))):
            way = self.chance.choice([self.complete] * 6 + [self.retry] * 2 + [self.give_back])
            way(self.running.pop())

    def complete(self, message: Message) -> None:
        self.log("complete", message.pk)
        message.complete()
        del self.oracle.calls[message.pk]

    def outage(self) -> None:
        """Let every running call request a pause of the same kind, each with its own length."""
        self.work(limit=4)
        pause = self.chance.choice(["queue", "key" if self.uses_keys else "queue"])
        while self.running:
            self.retry(self.running.pop(), pause)
        self.advance()

    def retry(self, message: Message, pause: Any = None) -> None:
        call, delay = self.oracle.calls[message.pk], self.chance.choice([0, *LENGTHS[:-1]])
        pause = pause or self.chance.choice([None, None, "key" if self.uses_keys else "queue"])
        self.log("retry", message.pk, delay, pause)
        assert settle_message("default", message, Abandonment(delay_ms=delay, pause=pause))
        call.is_running, call.due = False, self.clock.ms + delay
        if pause == "queue" or (pause and call.key):
            self.oracle.request_pause(QUEUE if pause == "queue" else ("key", call.key), call.due)
            self.oracle.reached[f"a task pauses the {pause}"] += 1

    def give_back(self, message: Message) -> None:
        """Return a call that has not started, as a worker does at its shutdown."""
        self.log("give back", message.pk)
        self.oracle.give_back(self.oracle.calls[message.pk])
        assert settle_message("default", message, NotStarted())

    # Time

    def advance(self) -> None:
        """Let time pass, often exactly until something ends, or until a millisecond before."""
        moments = self.oracle.moments()[:4]
        if moments and self.chance.random() < 0.6:
            self.move_clock(self.chance.choice(moments) - self.chance.choice([0, 0, 1]))
        else:
            self.move_clock(self.clock.ms + self.chance.choice(LENGTHS[:-1]))
        self.work()

    def reap(self) -> None:
        self.log("reap")
        run_all("default")

    # The operator

    def scope(self) -> Scope:
        scopes = [*(("key", key) for key in KEYS), *(("group", group) for group in GROUPS)]
        return self.chance.choice([QUEUE, *scopes]) if self.uses_keys else QUEUE

    def hold_a_newcomer(self) -> None:
        """Pause a new group or key, whose free call nothing else is likely to hold back."""
        if self.uses_keys:
            name, kind = f"new-{len(self.oracle.pauses)}", self.chance.choice(["group", "key"])
            group, key = (
                (name, self.chance.choice([name, None])) if kind == "group" else (None, name)
            )
            self.store(Call(key=key, group=group, cost=0, priority=0, due=self.clock.ms))
            self.pause((kind, name))
            self.work(limit=20)
            self.resume((kind, name))
            self.work(limit=20)

    def pause(self, scope: Scope | None = None) -> None:
        scope, length = scope or self.scope(), self.chance.choice([None, *LENGTHS[1:]])
        self.log("pause", scope, length)
        self.queue.pause(**named(scope), until=length and length / 1_000)
        self.oracle.pauses[scope, "operator"] = self.clock.ms + (length or math.inf)

    def resume(self, scope: Scope | None = None) -> None:
        scope = scope or self.chance.choice([QUEUE, *(scope for scope, _ in self.oracle.pauses)])
        self.log("resume", scope)
        assert self.queue.resume(**named(scope)) == self.oracle.is_paused(scope)
        self.oracle.resume(scope)

    def new_limits(self, share: float) -> Limits:
        """Return limits of which about this share is set. A change has a millisecond of its own."""
        self.move_clock(self.clock.ms + 1)
        chance = self.chance
        return Limits(*(chance.choice(c) if chance.random() < share else None for c in CHOICES))

    def change_queue(self) -> None:
        with self.oracle.changing_limits():
            self.oracle.of_queue = limits = self.new_limits(0.3 if self.uses_keys else 0.6)
        self.log("queue", limits)
        Queue.objects.configure(self.queue.name, **options_of(limits))

    def change_defaults(self) -> None:
        if self.uses_keys:
            with self.oracle.changing_limits():
                self.oracle.per_key = limits = self.new_limits(0.4)
            fair = self.chance.random() < 0.3
            self.log("per key", limits, fair)
            Queue.objects.configure(self.queue.name, **options_of(limits, "_per_key"), fair=fair)

    def change_key(self) -> None:
        if self.uses_keys:
            key = self.chance.choice(KEYS)
            with self.oracle.changing_limits():
                self.oracle.own[key] = limits = self.new_limits(0.4)
            self.log("key", key, limits)
            Queue.objects.configure_key(self.queue.name, key, **options_of(limits))

    def finish(self) -> None:
        """End the pauses that have no end, and work until every call is completed or has failed."""
        for (scope, _), end in list(self.oracle.pauses.items()):
            if end == math.inf:
                self.resume(scope)
        while self.oracle.calls:
            while self.running:
                self.complete(self.running.pop())
            count = len(self.oracle.calls)
            self.work(limit=99)
            if not self.running and len(self.oracle.calls) == count > 0:
                moments = self.oracle.moments()
                assert moments, f"{self.oracle.calls} wait for ever"
                self.move_clock(moments[0])
        assert not Message.objects.filter(queue=self.queue.name).exclude(state="dead_lettered")


def named(scope: Scope) -> dict[str, Any]:
    """Return the scope as pause() and resume() take it."""
    return {} if scope == QUEUE else {scope[0]: scope[1]}

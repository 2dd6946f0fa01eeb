"""Calls are retried, discarded, activated, rescheduled and deleted while real workers run them."""

import json
import os
import random
from collections import Counter, defaultdict

import pytest
from django.db.models import Q

from django_mqlite.extensions import extensions
from django_mqlite.models import Message
from tests.concurrency.changed_calls import DIRECTORY, step
from tests.concurrency.test_deadlocks import DEADLOCKS, OTHER_CONNECTIONS
from tests.support.subsets import short_and_long
from tests.support.waiting import HOUR, wait_until
from tests.support.workers import ALIAS, IS_POSTGRESQL, WorkerRouter

pytestmark = [
    pytest.mark.skipif(os.name != "posix", reason="NOT TESTED: flock() is POSIX"),
    pytest.mark.rule("30.5"),
    pytest.mark.rule("30.6"),
]

PLAIN = {"lock_duration": HOUR, "max_attempts": 1_000}
QUEUES = {"plain": PLAIN, "fair": {**PLAIN, "fair": True, "max_in_flight_per_key": 2}}
GROUPS = "abcdefgh"
CHANGES = ("retry", "discard", "defer", "activate", "delete", "postpone", "prioritize", "move")

STOPPING = "SELECT count(*) FROM mqlite_meta WHERE key LIKE 'hold:%'"


class Operator:
    """Change random selections, and remember the changes that explain a missing or a second run."""

    def __init__(self, count: int, seed: int) -> None:
        self.chance = random.Random(seed)
        self.calls = Message.objects.using(ALIAS)
        self.homes = {group: self.chance.choice([*QUEUES]) for group in GROUPS}
        self.groups = [self.chance.choice([*GROUPS, *[None] * 4]) for _ in range(count)]
        self.discarded: set[int] = set()
        self.interrupted: Counter[int] = Counter()
        self.deleted: set[int] = set()
        self.changed: Counter[str] = Counter()

    def enqueue(self) -> None:
        for number, group in enumerate(self.groups):
            step.using(
                queue_name=self.homes.get(group) or self.chance.choice([*QUEUES]),
                group_id=group,
                limit_key=None if group else self.chance.choice("kl"),
                unique=None if number % 3 else str(number),
                correlation_id=str(number),
            ).enqueue(number, group)

    def numbers(self, **conditions) -> set[int]:
        calls = self.calls.filter(**conditions)
        return set(map(int, calls.values_list("correlation_id", flat=True)))

    def front(self):
        """Select a few of the calls that run now or soon."""
        first = self.calls.filter(finished_at=None).order_by("pk").values_list("pk", flat=True)[:24]
        return self.calls.filter(pk__in=[pk for pk in first if self.chance.random() < 0.15])

    def selection(self):
        group, queue = self.chance.choice(GROUPS), self.chance.choice([*QUEUES])
        selections = [
            self.front(),
            self.calls.filter(group_id=group),
            self.calls.filter(group_id__in=self.chance.sample(GROUPS, 3)),
            self.calls.filter(queue=queue),
            self.calls.filter(queue=queue, state="ready"),
            step.calls.with_arguments(group=group),
        ]
        return self.chance.choice(selections)

    def change(self) -> None:
        name = self.chance.choice(CHANGES)
        self.changed[name] += getattr(self, name)()

    def retry(self) -> int:
        """Leave out the failures that a group has left behind, which would run beside it."""
        at_home = Q(group_id=None)
        for group, queue in self.homes.items():
            at_home |= Q(group_id=group, queue=queue)
        return self.calls.filter(at_home).retry(discarded=True)

    def discard(self) -> int:
        before = self.numbers(dead_letter_reason="Discarded")
        count = self.front().discard()
        discarded = self.numbers(dead_letter_reason="Discarded") - before
        assert count == len(discarded)
        self.discarded |= discarded
        self.interrupted.update(
            discarded & self.numbers(dead_letter_description__startswith="during")
        )
        return count

    def activate(self) -> int:
        return self.selection().activate()

    def defer(self) -> int:
        """Provide calls to activate, as a handler that defers them would."""
        claimed = Message.objects.claim(self.chance.choice([*QUEUES]), limit=2)
        for message in claimed:
            message.defer()
        return len(claimed)

    def delete(self) -> int:
        before = self.numbers()
        count, _ = self.front().exclude(state="completed").delete()
        deleted = before - self.numbers()
        assert count == len(deleted)
        self.deleted |= deleted
        return count

    def postpone(self) -> int:
        return self.selection().reschedule(run_after=self.chance.choice([0, 0.03]))

    def prioritize(self) -> int:
        return self.selection().filter(group_id=None).reschedule(priority=self.chance.randrange(3))

    def move(self) -> int:
        places = self.calls.values_list("pk", "group_id", "queue")
        before = set(places.all())
        self.selection().reschedule(queue=self.chance.choice([*QUEUES]))
        moved = set(places.all()) - before
        self.homes |= {group: queue for _, group, queue in moved if group}
        return len(moved)

    def finish(self, database) -> None:
        """Run what is left, and then the failures of one queue at a time."""
        self.calls.activate()
        database.wait_empty()
        wait_until(lambda: not database.scalar(STOPPING), "the discarded calls to stop")
        for queue in QUEUES:
            while self.calls.filter(queue=queue).retry(discarded=True):
                database.wait_empty()

    def overtaking(self, events: list[tuple[str, int]]) -> list[int]:
        """Return the calls that started before an earlier one of their group was out of the way."""
        ahead, overtaking = defaultdict(set), []
        for number, group in enumerate(self.groups):
            if group and number not in self.discarded | self.deleted:
                ahead[group].add(number)
        for event, number in events:
            if event != "started":
                ahead[self.groups[number]].discard(number)
            elif min(ahead[self.groups[number]], default=number) < number:
                overtaking.append(number)
        return overtaking


@pytest.mark.usefixtures("long_grace")
@pytest.mark.parametrize("count", short_and_long(200, 2_000, "MQLITE_TEST_CHANGED_CALLS"))
def test_changes_lose_repeat_and_reorder_no_call(database, settings, monkeypatch, caplog, count):
    caplog.set_level("CRITICAL", logger="django_mqlite")  # every dead letter is logged
    settings.DATABASE_ROUTERS = [f"{WorkerRouter.__module__}.{WorkerRouter.__name__}"]
    settings.TASKS = {"default": {**settings.TASKS["default"], "QUEUES": []}}
    monkeypatch.delitem(extensions, "mqlite_workflows")  # the workers' database lacks its table
    monkeypatch.setenv(DIRECTORY, str(database.beside))
    project = {"QUEUES": QUEUES, "TASK_MODULES": [step.func.__module__]}
    monkeypatch.setenv("MQLITE_TEST_OPTIONS", json.dumps(project))
    for queue, options in QUEUES.items():
        database.queue(queue, **options)
    operator = Operator(count, seed=count)
    workers = [database.start("--queues=plain,fair", "--threads=3") for _ in range(2)]
    for worker in workers:
        worker.wait_ready()

    with database.transaction():
        operator.enqueue()
    for _ in range(count):
        if database.left():
            operator.change()
            assert database.stuck_groups() == []
    operator.finish(database)
    for worker in workers:
        worker.terminate()
        assert worker.exit_code() == 0
        assert "ERROR" not in worker.output

    lines = database.beside.joinpath("events").read_text().splitlines()
    events = [(event, int(number)) for event, number in map(str.split, lines)]
    runs = defaultdict(Counter)
    for event, number in events:
        runs[event][number] += 1
    kept = set(range(count)) - operator.deleted
    assert operator.changed.total() > 0
    assert operator.numbers(state="completed") == kept <= set(runs["succeeded"])
    assert runs["started"] - runs["failed"] - operator.interrupted <= Counter(kept)
    assert runs["overlapped"] == {}
    assert operator.overtaking(events) == []
    if IS_POSTGRESQL:  # an operation that repeats its transaction would hide a deadlock
        database.close()
        wait_until(lambda: not database.scalar(OTHER_CONNECTIONS), "the statistics to be written")
        assert database.scalar(DEADLOCKS) == 0

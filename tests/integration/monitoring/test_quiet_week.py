"""A week of healthy work on a moved clock sends no mail and gives no 503.

Calls only take time. Their claims, settles and counts, the heartbeats and the checks are real.
"""

import random
from collections import Counter

import pytest
from django.test import RequestFactory

from django_mqlite import enqueue
from django_mqlite.http import health as view
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import new_secret, settle_and_claim
from django_mqlite.queue.upkeep.sweeps import expire
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.operations import activate
from tests.support.task_runs import enqueue_call

from .test_problems import check

pytestmark = [pytest.mark.rule("29.4"), pytest.mark.any_database, pytest.mark.usefixtures("admins")]

STEP = 20
SLOTS = {"encodes": 2, "batch": 2, "solo": 1}
SCHEDULES = {
    "expiring": {"every": 20, "queue": "solo", "ttl": 15},
    "skipping": {"every": 20, "queue": "solo", "overlap": "skip"},
}


class Worker:
    """A worker for one queue. The argument of a call is its duration."""

    def __init__(self, site, queue):
        self.site, self.queue, self.name = site, queue, f"{queue}-{site.clock.now_ms()}"
        options = WorkerOptions(
            using="default", queues=(queue,), threads=SLOTS[queue], name=self.name
        )
        self.entry, self.ends, self.is_stopping = WorkerEntry(options), {}, False

    def poll(self):
        while True:
            now = self.site.clock.now_ms()
            for call in [call for call, end in self.ends.items() if end <= now]:
                self.settle(call)
            if self.is_stopping or len(self.ends) == SLOTS[self.queue]:
                break
            options = {"limit": 1, "worker": self.name, "secret": new_secret()}
            if not (calls := settle_and_claim("default", [], [self.queue], **options)[1]):
                break
            self.ends[calls[0]] = now + 1_000 * self.site.durations.get(calls[0].pk, 0)
        self.entry._write(len(self.ends), {})

    def settle(self, call):
        del self.ends[call]
        if self.queue == "batch" and call.delivery_count == 1 and self.site.random.random() < 0.1:
            call.abandon(delay=self.site.random.choice([1, 180]), error=ConnectionError())
        else:
            call.complete()
            self.site.completed[self.queue] += 1
        self.entry.observer.delivery_ended(call)


class Site:
    def __init__(self, clock):
        self.clock, self.random = clock, random.Random(83)
        self.durations, self.completed, self.answers = {}, Counter(), Counter()
        self.dispatcher = Dispatcher.of_project("default")
        self.workers, self.restarts = [Worker(self, queue) for queue in SLOTS], {}

    def call(self, queue, *durations):
        for seconds in durations:
            self.durations[enqueue_call(f"site.{queue}", queue=queue).pk] = seconds

    def deploy(self):
        """Let each worker finish its calls, and start a new one 40 s after its exit."""
        for worker in self.workers:
            worker.is_stopping = True
            worker.entry.set_stopping(True)

    def step(self):
        now = self.clock.now_ms()
        self.workers += [Worker(self, queue) for queue in self.restarts.pop(now, ())]
        if self.workers:
            self.dispatcher.poll()
            activate()
            expire("default", limit=100)
        for worker in list(self.workers):
            worker.poll()
            if worker.is_stopping and not worker.ends:
                worker.entry.remove()
                self.workers.remove(worker)
                self.restarts.setdefault(now + 40_000, []).append(worker.queue)
        for message in Message.objects.claim("outside"):
            message.complete()
            self.completed["outside"] += 1
        self.clock.advance(STEP / 2)
        for worker in self.workers:
            check(worker.name)
        self.answers[view.health(RequestFactory().get("/")).status_code] += 1
        self.clock.advance(STEP / 2)

    def day(self, number):
        """Run the busy part of a day, and skip the rest. The videos get longer each day."""
        longest = [50, 50, 180, 300, 600, 600, 600][number]
        shares = (1, 2, 3, 4, 5) if number < 6 else (5,) * 5
        self.call("encodes", *(longest * share // 5 for share in shares))
        self.call("batch", *[STEP] * 54)
        self.call("solo", 200 if number > 0 else 1, 1, 1)
        for order in range(20):
            enqueue("outside", order)
        steps = 0
        while Message.objects.exclude(queue="solo").exists():
            if (steps := steps + 1) == 5 and number % 2:
                self.deploy()
            self.step()
        self.clock.advance(86_400 - steps * STEP)


@pytest.fixture
def site(settings, clock, make_queue, monkeypatch):
    settings.MQLITE = {"SCHEDULES": SCHEDULES}
    monkeypatch.setattr(view, "verdict", view.Verdict())
    monkeypatch.setattr(view, "CHECKS_APART", 0)
    for queue in (*SLOTS, "outside"):
        make_queue(queue, lock_duration=3_600)  # in place of renewals
    return Site(clock)


def test_quiet_week_raises_no_alarm(site, mailoutbox):
    for number in range(7):
        site.day(number)

    assert [mail.subject for mail in mailoutbox] == []
    assert site.answers.keys() == {200}
    assert [site.completed[queue] for queue in ("encodes", "batch", "outside")] == [35, 378, 140]


def test_same_work_raises_alarms_with_an_explicit_maximum_age(site, settings, mailoutbox):
    settings.MQLITE = {"SCHEDULES": SCHEDULES, "HEALTH_MAX_AGE": 60}

    site.day(2)

    assert all(any(queue in mail.subject for mail in mailoutbox) for queue in (*SLOTS, "outside"))
    assert site.answers[503] > 0

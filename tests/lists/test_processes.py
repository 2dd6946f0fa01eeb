"""The decisions about lists that protect a process, without real processes."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from django_mqlite.handlers.lists import ListRule
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.worker.processes import protocol
from django_mqlite.worker.processes.child import Child
from django_mqlite.worker.processes.child_runner import ChildRunner
from django_mqlite.worker.upkeep.registry import release_all
from tests.integration.worker.processes.fake_children import Worker
from tests.integration.worker.processes.test_process_pool import orders

from . import project
from .support import enqueue, failing_for
from .test_mishaps import activate


def kill(worker):
    release_all("default", worker.consumer._options.name, "it was killed")


@pytest.mark.parametrize(
    ("options", "running"),
    [
        ({"max_attempts": 2}, 1),
        ({"queue": {"max_attempts": 2}}, 1),
        ({"queue": {"max_attempts": 2}, "max_attempts": 3}, 3),
        ({}, 3),
    ],
    ids=str,
)
def test_last_attempts_after_a_crash_run_one_at_a_time(define, start_worker, options, running):
    enqueue(index := define(size=4, **options), range(3))
    kill(start_worker(index.queue_name))

    worker = start_worker(index.queue_name)

    assert [message.delivery_count for message in worker.pool.running] == [2] * running


def test_last_attempts_start_singly_beside_a_long_task(define, start_worker, clock):
    Queue.objects.create_queue("default", lock_duration=3_600)
    enqueue(index := define(size=4, max_attempts=2), range(3))
    kill(start_worker(index.queue_name))
    project.single.enqueue(9)
    worker = start_worker("default", index.queue_name)

    clock.advance(61)
    activate()
    worker.consumer._poison._until = 0  # it has the real clock
    worker.poll()

    assert [message.delivery_count for message in worker.pool.running] == [1, 2]


def test_last_attempts_after_an_error_run_side_by_side(define, start_worker):
    index = define(failing_for(0), max_attempts=2, queue={"backoff_base": 0})
    enqueue(index, range(3))
    worker = start_worker(index.queue_name)

    worker.step()
    worker.poll()

    assert [message.delivery_count for message in worker.pool.running] == [2] * 3


def test_other_task_is_not_isolated_after_one_crash(define, start_worker):
    index = define(queue_name="default", queue={"max_attempts": 2})
    enqueue(project.single, range(3))
    kill(start_worker(index.queue_name))

    assert len(start_worker(index.queue_name).pool.running) == 3


@pytest.fixture
def parent(queue, monkeypatch):
    """A main process with one fake child that has one slot."""
    monkeypatch.setattr(Child, "kill_orphans", lambda child: None)
    monkeypatch.setattr(Child, "kill", lambda child, reason: vars(child).update(killed=reason))
    with ExitStack() as stack:
        worker = Worker(monkeypatch, stack, children=1, threads=1)
        worker.settles._lists = {"jobs": {None: ListRule(3)}}
        yield worker


def start_list(parent):
    Message.objects.enqueue_many("jobs", range(3))
    lists = parent.settles._lists
    _, (stand_in,) = settle_and_claim("default", [], ["jobs"], limit=1, worker="w", lists=lists)
    parent.pool.start(stand_in)
    return stand_in


def discard(parent, member):
    assert Message.objects.discard(member.pk)
    parent.pool.end_lease(member, discarded=True)


@pytest.mark.parametrize(("count", "reason"), [(2, ""), (3, "its work was discarded")])
def test_silent_child_is_killed_once_all_calls_are_discarded(parent, count, reason):
    stand_in = start_list(parent)
    parent.report(0, protocol.Started(stand_in.claimed_token))

    for member in stand_in.delivery.members[-count:]:
        discard(parent, member)
    parent.wait(10)

    assert parent.pool.supervisor.children[0].killed == reason


def test_list_that_waits_for_a_child_is_given_back_after_a_discard(parent):
    running = start_list(parent)
    first, *others = start_list(parent).delivery.members

    discard(parent, first)
    parent.wait(0)

    rows = Message.objects.filter(pk__in=[member.pk for member in others])
    assert list(rows.values_list("state", "delivery_count")) == [("active", 0)] * 2
    assert parent.pool.running == [running]


def test_child_knows_that_a_list_counts_towards_a_limit(parent):
    """Only then does a settle in the child wake the workers that wait for the limit."""
    Queue.objects.create_queue("jobs", max_in_flight=1)
    start_list(parent)
    (order,), started = orders(parent, protocol.Start), []
    pool = SimpleNamespace(start=started.append)

    ChildRunner._start(
        SimpleNamespace(_options=parent.pool._options, _start_by={}, _pool=pool), order
    )

    assert [own.delivery.claim.in_flight_limited for own in started[0].delivery.members] == [
        True
    ] * 3

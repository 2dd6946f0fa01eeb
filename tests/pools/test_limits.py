"""Real workers store the pauses that tasks request, and notice their ends."""

import pytest

from django_mqlite import timing
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Draft
from tests.celery.workers.project import notes
from tests.support.waiting import wait_until

from . import project
from .conftest import pools

rule = pytest.mark.rule("17.14")

THROTTLED = {
    "plain": project.call,
    "atomic": project.call_atomically,
    "async": project.call_async,
    "exception group": project.call_in_a_group,
}


@rule
@pools("threads", "processes", rarely=["children"])
def test_each_kind_of_task_pauses_its_key_and_a_burst_leaves_it(pool, database):
    Queue.objects.configure("default", max_in_flight_per_key=1)
    for kind, task in THROTTLED.items():
        task.using(limit_key=kind).enqueue("throttle", "key")
        project.call.using(limit_key=kind).enqueue("note", kind)
    project.call.using(limit_key="other").enqueue("note", "other")

    assert database.start(f"--pool={pool.name}", "--queues=default", "--burst").exit_code() == 0

    assert {pause.key for pause in Queue.objects.get(name="default").pauses()} == {*THROTTLED}
    assert notes() == ["other"]


@rule
@pools("threads", "processes")
def test_prefetched_neighbors_do_not_start_after_a_request(pool, database):
    calls = [Draft("note", str(number)) for number in range(300)]
    project.call.enqueue_many([*calls[:150], Draft("throttle", "queue"), *calls[150:]])
    arguments = ("--processes=1", "--threads=1", "--prefetch=47", "--queues=default", "--burst")

    assert database.start(f"--pool={pool.name}", *arguments).exit_code() == 0

    assert len(notes()) == 150
    assert Message.objects.filter(state="active", delivery_count=0).count() == 150


@pytest.mark.rule("17.13")
@pools("threads")
def test_idle_worker_starts_the_calls_whose_pause_has_ended(pool):
    worker, queue = pool.start(), Queue.objects.get(name="default")
    for count, scope in enumerate([{"key": "k"}, {"group": "g"}, {}], 1):
        earliest = timing.now_ms() + 1_000
        queue.pause(**scope, until=1)
        project.call.using(limit_key="k", group_id="g").enqueue("note", "ran")

        wait_until(lambda count=count: len(notes()) == count, "the end of the pause")

        assert timing.now_ms() >= earliest
    worker.stop()

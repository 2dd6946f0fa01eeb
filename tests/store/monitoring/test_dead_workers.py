"""Workers that died remain visible to monitoring after their registration is removed."""

import json

import pytest
from django.db import connection

from django_mqlite.models import Message, MetaEntry, Queue
from django_mqlite.monitoring import observer
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.statistics.deaths import recent_deaths
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.monitoring.statistics.task_stats import task_stats
from django_mqlite.queue.upkeep.sweeps import release_expired_leases
from django_mqlite.queue.workers import register, registered_workers, unregister
from django_mqlite.types import LostRun
from django_mqlite.worker.upkeep import registry
from django_mqlite.worker.upkeep.registry import release_dead_workers
from tests.integration.worker.upkeep.test_registry import ELSEWHERE, NO_PID, record
from tests.support import task_runs
from tests.support.backlogs import mqlite_output
from tests.support.operations import claim_as_worker, overwrite, state_of
from tests.support.sessions import Caller
from tests.support.task_runs import enqueue_call, new_entry

pytestmark = pytest.mark.usefixtures("db", "clock")


def lost() -> tuple[str, ...]:
    return health("default").lost_workers


def die(name: str) -> None:
    register("default", record(worker=name, pid=NO_PID))
    release_dead_workers("default")


def test_dead_worker_is_reported_for_an_hour(clock):
    die("w1")

    assert registered_workers("default") == []
    clock.advance(3_600)
    assert (lost(), health("default").live_workers) == (("w1",), 0)
    clock.advance(1)
    assert lost() == ()


@pytest.mark.postgresql_only("a transaction locks a single row")
@pytest.mark.django_db(transaction=True)
def test_lease_in_use_is_released_by_the_next_check(queue):
    message = Message.objects.enqueue(queue.name, {})
    Message.objects.claim(queue.name, worker="w1")
    other = Caller()
    other.inside(lambda: Message.objects.select_for_update().get())
    try:
        die("w1")
    finally:
        other.commit()
    assert state_of(message) == "locked"

    release_dead_workers("default")

    assert (state_of(message), registered_workers("default"), lost()) == ("active", [], ("w1",))


def test_silent_worker_elsewhere_is_reported_until_it_is_back(clock):
    register("default", record(**ELSEWHERE))
    clock.advance(61)

    release_dead_workers("default")

    assert (registered_workers("default"), lost()) == ([], ("w2",))
    register("default", record(**ELSEWHERE))
    assert lost() == ()


def test_worker_that_removed_itself_is_not_reported():
    register("default", record())
    unregister("default", "w2")

    unregister("default", "w2", died=True)  # as its supervisor does

    assert lost() == ()


def test_only_the_most_recent_deaths_are_kept(monkeypatch):
    monkeypatch.setattr("django_mqlite.monitoring.statistics.deaths.MAX_DEATHS", 2)

    for name in ("c", "a", "b"):
        die(name)

    assert lost() == ("a", "b")


@pytest.mark.parametrize("text", ["{", '{"w": 1}', '{"w": [1, 2, 3]}'])
def test_damaged_deaths_are_left_out(text):
    die("w1")
    overwrite(MetaEntry.objects.filter(key="deaths"), value=text)

    die("w2")

    assert lost() == ("w2",)


MB = 2**20


def start_call(**facts):
    """Register the worker w1, and let it claim a call."""
    register("default", record(**{"worker": "w1", "pid": NO_PID, "memory": 900 * MB, **facts}))
    message = enqueue_call("shop.resize", "secret")
    assert claim_as_worker("jobs") == [message]
    return LostRun("jobs", message.pk, "shop.resize")


def expire_leases():
    release_expired_leases("default", limit=100, keep=lambda late: [])


def failed_runs():
    """Return the failures in the figures of the queue, and in those of its tasks."""
    (overview,) = Queue.objects.overview(queue="jobs")
    periods = [period for task in task_stats("default") for period in task.counts.periods]
    return overview.failed, sum(period.failed for period in periods)


def deaths():
    return [(death.worker, death.runs, death.memory) for death in recent_deaths("default")]


def test_each_attempt_that_kills_its_worker_counts_once(make_queue, clock):
    make_queue("jobs", max_attempts=3, backoff_base=0)
    enqueue_call("shop.resize")

    for _ in range(3):
        claim_as_worker("jobs")
        die("w1")
        clock.advance(31)
        expire_leases()

    (task,) = task_stats("default")
    assert (failed_runs(), task.counts.outcomes) == ((3, 3), [0, 2, 1, 0])
    assert {period.run for period in task.counts.periods} == {None}


@pytest.mark.parametrize("lock_duration", [30, 300])
def test_worker_elsewhere_names_its_run_before_and_after_the_release(
    make_queue, clock, lock_duration
):
    make_queue("jobs", lock_duration=lock_duration)
    run = start_call(**{**ELSEWHERE, "worker": "w1"})

    for seconds in (61, 1, 300):
        clock.advance(seconds)
        assert deaths() == [("w1", (run,), 900 * MB)]
        expire_leases()
        release_dead_workers("default")

    assert (deaths(), failed_runs()) == ([("w1", (run,), 900 * MB)], (1, 1))


def test_lease_that_a_worker_outlived_is_not_its_last_run(queue, clock):
    start_call()
    clock.advance(31)
    expire_leases()
    clock.advance(1)

    die("w1")

    assert deaths() == [("w1", (), 0)]


def test_expired_lease_of_a_client_is_not_counted(queue, clock):
    enqueue_call("shop.resize")
    Message.objects.claim("jobs", worker="w1")
    clock.advance(31)

    expire_leases()

    assert (Message.objects.get().state, failed_runs()) == ("active", (0, 0))


def test_death_names_no_subject_of_a_plain_message(queue):
    message = Message.objects.enqueue("jobs", {}, subject="private")
    claim_as_worker("jobs")

    die("w1")

    assert (deaths(), failed_runs()) == ([("w1", (("jobs", message.pk, None),), 0)], (1, 0))


def test_lost_runs_do_not_make_later_runs_look_slow(clock):
    counter = TaskCounter()
    for minutes in range(60, 20, -1):
        ended = (clock.ms - minutes * 60_000, 1, "active", 0, 30_000)
        counter.add_lost("shop.resize", "jobs", ended)
    task_runs.write(counter)

    task_runs.record("shop.resize", [(0, 5_000, False)] * 40)

    assert task_stats("default")[0].jumps == ()


@pytest.mark.postgresql_only("SQLite has one lock for all writers")
@pytest.mark.django_db(transaction=True)
def test_release_does_not_depend_on_the_lock_of_the_counts(queue, clock):
    start_call()
    clock.advance(31)
    other = Caller()
    other.inside(lambda: task_runs.write(TaskCounter()))
    try:
        with connection.cursor() as cursor:
            cursor.execute("SET lock_timeout = '20ms'")
        expire_leases()
    finally:
        other.commit()
        connection.close()

    assert Message.objects.get().state == "active"


@pytest.mark.parametrize("text", ["{", '{"crashes": 1}', '{"crashes": [1, ["w1", 2, 3]]}'])
def test_damaged_crashes_are_left_out(queue, clock, text):
    MetaEntry.objects.create(key="crashes", value=text, updated_at=clock.ms)
    run = start_call()

    release_dead_workers("default")

    assert deaths() == [("w1", (run,), 900 * MB)]


def test_busy_worker_writes_its_memory_early_if_it_grows(monkeypatch):
    monkeypatch.setattr(observer, "MEMORY_INTERVAL", 0)
    monkeypatch.setattr(registry, "WRITE_INTERVAL", 3_600)
    entry, written = new_entry(), []

    for size, in_flight in [(100, 0), (900, 0), (140, 1), (900, 1)]:
        monkeypatch.setattr(observer, "resident_memory", lambda pid, size=size: size)
        entry.refresh(in_flight=in_flight)
        written.append(registered_workers("default")[0].memory)

    assert written == [100, 100, 100, 900]


def test_workers_command_shows_a_killed_worker_as_dead(queue):
    run = start_call(in_flight=1)

    text = " ".join(mqlite_output("workers").split())
    document = json.loads(mqlite_output("workers", "--json"))

    assert "w1 dead" in text
    assert f"900 MB #{run.id} shop.resize" in text
    assert [(w["live"], w["in_flight"]) for w in document["workers"]] == [(False, 0)]
    assert document["deaths"][0]["running"] == [run._asdict()]


def test_workers_command_counts_the_present_leases(queue):
    start_call(**{**ELSEWHERE, "worker": "w1", "in_flight": 0})

    (worker,) = json.loads(mqlite_output("workers", "--json"))["workers"]

    assert (worker["live"], worker["in_flight"]) == (True, 1)

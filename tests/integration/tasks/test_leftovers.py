"""A delivery that ends by a timeout or a death leaves nothing running, and harms no other."""

from pathlib import Path

import psutil
import pytest
from django.test import override_settings

from django_mqlite.models import Message, Queue
from django_mqlite.worker.claiming.poison_messages import MAX_WAIT
from tests.support.launchers import skip_without_containers
from tests.support.subsets import variations
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.worker_app.tasks import (
    double,
    hang,
    hang_async,
    hang_atomically,
    kill_beside,
    leave_an_orphan,
    stand_beside,
)
from tests.support.workers import WorkerRouter

OVERDUE = 61


@pytest.fixture(autouse=True)
def workers_database(database, set_constants):
    set_constants(
        {
            "worker.processes.supervisor.MAX_START_DELAY": 0.01,
            "worker.running.timeouts.POLICY_TIMEOUT": PATIENCE,
        }
    )
    database.queue("default", lock_duration=HOUR)
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        yield


@pytest.fixture
def begin(database, shared_clock):
    """Enqueue the task and wait until it blocks; return its subprocess, if it has one."""
    processes = []

    def begin(task, how):
        started = Path(database.file(how))
        task.enqueue(how, str(started))
        wait_until(lambda: started.exists() or Path(f"{started}.1").exists(), f"{how} to start")
        if started.exists() and (pid := started.read_text()):
            processes.append(psutil.Process(int(pid)))
            return processes[-1]
        return None

    yield begin
    for process in filter(is_running, processes):
        process.kill()


def is_running(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def failures(database, count):
    """Wait for the dead letters; return the reason and the error classes of each."""
    wait_until(lambda: len(database.dead_letters()) == count, "the dead letters")
    return [
        (letter.dead_letter_reason, [error["class"] for error in letter.errors])
        for letter in database.dead_letters()
    ]


TIMED_OUT = ("NotRetried", ["builtins.TimeoutError"])


@pytest.mark.rule("14.7")
def test_timeout_ends_what_handlers_wait_for_and_the_worker_goes_on(database, begin, shared_clock):
    worker = database.start("--threads=9")
    ways = [
        *((hang, how) for how in ("query", "subprocess", "fork")),
        *((hang_async, how) for how in ("query", "subprocess", "own subprocess", "own task")),
        *((hang_async, f"{how} in to_thread") for how in ("query", "subprocess")),
    ]
    ways.sort(key=lambda way: "query" in way[1])  # last, because on SQLite they keep a core busy
    processes = []
    for task, how in ways:
        Path(database.file(how)).unlink(missing_ok=True)
        processes.append(begin(task, how))

    shared_clock.advance(OVERDUE)

    assert failures(database, len(ways)) == [TIMED_OUT] * len(ways)
    processes = list(filter(None, processes))
    assert len(processes) == 5
    wait_until(lambda: not any(map(is_running, processes)), "the subprocesses to end")
    assert Path(database.file("own task.ended")).exists()
    double.enqueue(1)
    database.wait_empty()
    worker.terminate()
    assert worker.exit_code() == 0


@pytest.mark.rule("14.3")
@pytest.mark.rule("14.4")
@pytest.mark.rule("14.7")
@variations(processes=[1, 2], way=[(hang, "orphan"), (hang_async, "orphan in to_thread")])
def test_stuck_handler_fails_by_its_policy_and_its_processes_end(
    database, begin, shared_clock, processes, way
):
    worker = database.start(f"--processes={processes}", f"--shutdown-timeout={HOUR}")
    orphan = begin(*way)

    shared_clock.advance(OVERDUE)
    worker.wait_stuck(shared_clock)

    assert failures(database, 1) == [TIMED_OUT]
    wait_until(lambda: not is_running(orphan), "the subprocess to end")
    if processes == 1:
        assert worker.exit_code() == 1


@variations(processes=[1, 2])
def test_stuck_atomic_task_is_rolled_back_and_fails_by_its_policy(
    database, begin, shared_clock, processes
):
    worker = database.start(f"--processes={processes}")
    begin(hang_atomically, "sleep")

    shared_clock.advance(OVERDUE)
    worker.wait_stuck(shared_clock)

    assert failures(database, 1) == [TIMED_OUT]
    assert database.left() == 0


@pytest.mark.rule("14.4")
def test_worker_of_a_stuck_handler_claims_until_its_neighbours_have_ended(
    database, begin, shared_clock
):
    database.queue("jobs", lock_duration=HOUR)
    worker = database.start(f"--shutdown-timeout={HOUR}")
    neighbour = database.enqueue_waiting()
    database.wait_started()
    begin(hang, "sleep")

    shared_clock.advance(OVERDUE)
    worker.wait_stuck(shared_clock)
    database.wait_gone(database.enqueue("jobs"))

    assert failures(database, 1) == [TIMED_OUT]
    database.go_on()
    assert worker.exit_code() == 1
    assert (failures(database, 1), database.state(neighbour)) == ([TIMED_OUT], "gone")


@pytest.mark.rule("14.7")
def test_subprocesses_of_a_killed_worker_end_unless_they_are_detached(database, begin):
    killed = database.start()
    attached, detached = begin(hang, "subprocess"), begin(hang, "detached")
    with_env = begin(hang, "own environment")
    Queue.objects.named("default").pause()

    killed.kill()
    database.start()

    wait_until(lambda: not Message.objects.filter(state="locked"), "the release of its leases")
    wait_until(lambda: not any(map(is_running, (attached, with_env))), "the subprocesses to end")
    assert is_running(detached)


def test_forks_of_a_killed_child_end(database, begin):
    database.start("--processes=2", "--no-reaper")
    fork = begin(hang, "fork")
    Queue.objects.named("default").pause()

    fork.parent().kill()

    wait_until(lambda: not is_running(fork), "the fork to end")


@pytest.mark.rule("10.8")
def test_task_that_kills_its_process_does_not_take_a_neighbour_with_it(database, shared_clock):
    database.queue("default", backoff_base=0)
    started = database.file("started")
    killer = kill_beside.using(max_attempts=3).enqueue(started)
    neighbour = stand_beside.using(max_attempts=3).enqueue(started)

    for _ in range(4):
        database.start("--burst").exit_code()
        shared_clock.advance(MAX_WAIT)

    killer.refresh()
    neighbour.refresh()
    assert (killer.status, killer.attempts) == ("FAILED", 3)
    assert (neighbour.status, neighbour.attempts) == ("SUCCESSFUL", 3)


@pytest.mark.sqlite_only("in a user namespace, root cannot open the socket of the server")
def test_first_process_of_a_container_leaves_no_zombies(database, quick_watchdogs):
    skip_without_containers()
    worker = database.start(launcher="container")
    worker.wait_ready()
    (init,) = psutil.Process(worker.pid).children()

    result = leave_an_orphan.enqueue(database.file("orphan"))
    wait_until(Path(database.file("orphan")).exists, "the orphan to end")
    database.wait_empty()

    wait_until(lambda: not init.children(), "the orphan to be waited for")
    result.refresh()
    assert result.return_value == 3
    init.terminate()
    assert worker.ended_well()

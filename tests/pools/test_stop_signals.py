"""A signal that stops the worker and the subprocesses of its tasks costs no attempt."""

import signal
from contextlib import suppress

import psutil
import pytest
from django.core.management import call_command

from tests.celery.workers.project import file, notes
from tests.support import workers
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import wait_all_gone

from . import project, stopped
from .conftest import pools

pytestmark = pytest.mark.rule("10.7")

DELAY = "worker.stop_signals.SIGNAL_DELAY"
WAYS = ("checked", "like_a_shell", "like_ffmpeg", "own_error", "closed_pipe", "in_a_thread")


@pytest.fixture(autouse=True)
def patient_workers_with_workflows(pool, set_constants, monkeypatch):
    monkeypatch.setattr(workers, "SETTINGS", "tests.pools.workflow_settings")
    call_command("migrate", "mqlite_workflows", database=workers.ALIAS, verbosity=0)
    set_constants({DELAY: PATIENCE})


def start(pool, count):
    """Start a worker with so many slots; return it, and a subprocess of each task."""
    slots = "--processes" if pool.name == "processes" else "--threads"
    is_celery = pool.name.startswith("celery")
    worker = pool.start(*([f"-c{count}"] if is_celery else ["--queues=celery", f"{slots}={count}"]))

    def pids():
        return [int(path.name[4:]) for path in file("go-on").parent.glob("pid-*")]

    wait_until(lambda: len(pids()) >= count, "the subprocesses")
    return worker, pids()


def send(number, pids):
    processes = []
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            processes.append(psutil.Process(pid))
            processes[-1].send_signal(number)
    return processes


def family_of(worker):
    return [worker.pid, *(child.pid for child in psutil.Process(worker.pid).children(True))]


def counts(database):
    return database.rows(
        "SELECT state, delivery_count, interruptions FROM mqlite_messages ORDER BY id"
    )


@pools("threads", "children", rarely=["processes", "celery prefork", "celery threads"])
@pytest.mark.parametrize(
    ("number", "is_worker_late"),
    [
        (signal.SIGTERM, True),
        pytest.param(signal.SIGTERM, False, marks=pytest.mark.exhaustive),
        pytest.param(signal.SIGINT, False, marks=pytest.mark.exhaustive),
    ],
)
def test_signal_to_every_process_interrupts_the_tasks(pool, database, number, is_worker_late):
    for way in WAYS:
        stopped.plain.using(max_attempts=2).enqueue(way)
    stopped.coroutine.using(max_attempts=2).enqueue()
    stopped.step.using(max_attempts=2).enqueue("own_error")
    stopped.repeatable.delay("checked")
    worker, pids = start(pool, count := database.left())

    if is_worker_late:
        processes = send(number, pids)
        wait_all_gone(processes)
    send(number, family_of(worker))
    worker.exit_code()

    assert counts(database) == [("active", 0, 1)] * count, worker.output
    assert "ERROR" not in worker.output
    database.go_on()
    assert database.start("--queues=default,celery", "--skip-checks", "--burst").ended_well()
    assert notes() == ["done"] * count


@pools("threads")
def test_broken_process_pool_interrupts_an_atomic_task(pool, database):
    stopped.atomic.using(max_attempts=2).enqueue("in_a_process_pool")
    worker, _ = start(pool, 1)

    send(signal.SIGTERM, family_of(worker))

    assert worker.ended_well()
    assert counts(database) == [("active", 0, 1)]


@pools("threads")
def test_success_and_celery_task_without_acks_late_are_not_repeated(pool, database):
    stopped.plain.enqueue("tolerant")
    stopped.unrepeatable.delay("checked")
    worker, _ = start(pool, 2)

    send(signal.SIGTERM, family_of(worker))

    assert worker.exit_code() == 0
    assert counts(database)[:2] == [("completed", 1, 0), ("dead_lettered", 1, 0)]


@pools("threads")
def test_other_failures_during_a_shutdown_count(pool, database, set_constants):
    set_constants({DELAY: 0})
    ways = "failing", "failing_with_a_helper", "failing_long_after_a_signal", "like_ssh"
    for way in (*ways, "killing"):
        stopped.plain.enqueue(way)
    worker, _ = start(pool, 5)

    worker.terminate()
    worker.wait_said("starting no new work")
    database.go_on()

    assert worker.exit_code() == 0
    assert counts(database) == [("dead_lettered", 1, 0)] * 5


@pools("threads")
def test_own_terminate_looks_like_the_shutdown(pool, database):
    stopped.plain.using(max_attempts=2).enqueue("terminating")
    worker, _ = start(pool, 1)

    worker.terminate()
    worker.wait_said("starting no new work")
    database.go_on()

    assert worker.exit_code() == 0
    assert counts(database) == [("active", 0, 1)]


@pools("threads")
def test_signal_to_the_subprocess_alone_fails_the_task(pool, database, set_constants):
    set_constants({DELAY: 0.01})
    stopped.plain.enqueue("checked")
    stopped.coroutine.enqueue()
    _, pids = start(pool, 2)

    send(signal.SIGTERM, pids)

    database.wait_empty()
    assert counts(database) == [("dead_lettered", 1, 0)] * 2


@pools("celery prefork", rarely=["celery threads"])
def test_cold_shutdown_lets_a_celery_task_clean_up(pool):
    worker = pool.start()
    pool.call(project.hang, "loop", 0)
    wait_until(notes, "the task")

    worker.signal(signal.SIGQUIT)
    worker.exit_code()

    assert notes() == ["hanging", "stopped"]

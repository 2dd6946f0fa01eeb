"""What crosses between a worker's main process and its children, and what stays on each side."""

import os
import signal
import time
from pathlib import Path

import psutil
import pytest
from django.test import override_settings

from django_mqlite.worker.processes.child import LATE_HEARTBEAT
from tests.support.waiting import HOUR, wait_until
from tests.support.worker_app.tasks import double
from tests.support.workers import WorkerRouter

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="NOT TESTED: they need signals")

exhaustive = pytest.mark.exhaustive

ONE_CHILD = ("--pool=processes", "--processes=1")
THREADED = ("--processes=2", "--threads=2")
OBSERVED = {"MQLITE_TEST_IMPORT": "tests.support.worker_app.observed"}


def pid_of(started: Path) -> int:
    return int(wait_until(lambda: started.exists() and started.read_text(), "the handler's pid"))


def test_receivers_of_a_result_run_in_the_child_and_get_its_exception(database):
    database.queue("default")
    database.queue("jobs", max_attempts=1)
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        double.enqueue(21)
    database.enqueue("jobs", {"raise": "no stock"}, subject="with a lock")
    unsendable = database.enqueue("nobody", {"unsendable": True}, max_attempts=1)

    worker = database.start(*ONE_CHILD, "--burst", **OBSERVED)

    assert worker.exit_code() == 0
    ((pid,),) = database.rows("SELECT pid FROM worker_app_effect")
    assert pid != worker.pid
    assert worker.output.count(f"task finished in {pid}: 42") == 1
    assert worker.output.count(f"in {pid}: RuntimeError('no stock'), traceback: True") == 1
    assert "pickle" in database.row(unsendable)["errors"][0]["message"].lower()


def test_receiver_that_hangs_in_the_main_process_stops_no_renewal(database, shared_clock):
    database.queue("jobs", lock_duration=60)
    running = database.enqueue_waiting()
    worker = database.start(*THREADED, **OBSERVED)
    database.wait_started()

    database.enqueue("noop", subject=database.file("go-on"))
    worker.wait_said("the receiver hangs")

    database.wait_renewed(running, shared_clock, after=30)
    database.go_on()
    database.wait_gone(running)
    assert database.deliveries() == [1]


def test_receiver_returns_before_the_next_task_can_crash_its_child(database):
    database.queue("default", max_attempts=1)
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        double.enqueue(21)
        double.enqueue(1, kill_attempts=1)

    worker = database.start(*ONE_CHILD, "--burst", **OBSERVED)

    assert worker.exit_code() == 1
    assert worker.output.index("the receiver has returned") < worker.output.index("code -9")


@pytest.mark.new_interpreter
def test_term_ends_a_worker_whose_receiver_hangs(database, set_constants):
    names = ("KILL_AFTER", "EXIT_TIMEOUT")
    set_constants({f"worker.processes.supervisor.{name}": 0.1 for name in names})
    database.enqueue("noop", subject=database.file("never"))
    worker = database.start(*ONE_CHILD, "--shutdown-timeout=0", **OBSERVED)
    worker.wait_said("the receiver hangs")

    worker.terminate()

    assert worker.exit_code() == 1
    assert "the worker's loop is blocked" in worker.output


@pytest.mark.rule("10.9")
def test_message_that_a_dead_child_never_started_keeps_its_attempt(database):
    worker = database.start(*ONE_CHILD).wait_ready()
    database.wait_gone(database.enqueue("noop"))
    (child,) = worker.children
    child.suspend()
    message = database.enqueue("jobs", max_attempts=1)
    database.wait_state(message, "locked")

    child.kill()

    database.wait_gone(message)
    assert database.deliveries() == [1]


@exhaustive
def test_child_that_holds_the_interpreter_gets_no_further_messages(database):
    database.enqueue_waiting("holds")
    database.start(*THREADED, "--queues=holds,jobs").wait_ready(2)
    database.wait_started()
    time.sleep(LATE_HEARTBEAT)

    database.wait_gone(*[database.enqueue("jobs") for _ in range(6)])

    database.go_on()
    database.wait_empty()


@exhaustive
@pytest.mark.sqlite_only("has one writer")
def test_stuck_child_that_locks_the_file_does_not_wait_for_its_answers(
    database, shared_clock, set_constants
):
    set_constants({"worker.database_errors.GIVE_UP_AFTER": 1})
    database.queue("nobody", lock_duration=HOUR, max_attempts=1)
    database.queue("jobs", lock_duration=HOUR, max_attempts=1)
    for number in range(3):
        database.enqueue_waiting(started=database.file(str(number)), quiet=True, **{"raise": "no"})
    worker = database.start(*THREADED, **OBSERVED)
    for number in range(3):
        pid_of(database.beside / f"{number}.1")
    database.enqueue("nobody", {"lock": database.file("locked")})
    wait_until((database.beside / "locked").exists, "the lock")

    database.go_on()
    shared_clock.advance(70)
    worker.wait_said("it had to interrupt a task")
    shared_clock.advance(6)

    wait_until(lambda: len(database.dead_letters()) == 4, "every message to be settled")
    worker.wait_said("dead letter in", 4)


@exhaustive
@pytest.mark.new_interpreter
def test_burst_whose_children_cannot_start_fails_at_once(database):
    worker = database.start("--burst", "--processes=2", "--max-memory=1")

    assert worker.exit_code() == 1
    assert worker.output.count("exited with code 1") == 2
    assert worker.output.count("the memory limit of 1 MB is too low") == 2


def test_large_message_for_a_frozen_child_delays_no_other(database):
    worker = database.start("--pool=processes", "--processes=2").wait_ready(2)
    database.wait_gone(*(database.enqueue("noop") for _ in range(2)))
    children = worker.children
    for child in children:
        child.suspend()
    large = [database.enqueue("jobs", {"text": "x" * 1_000_000}) for _ in children]
    for message in large:
        database.wait_state(message, "locked")

    children[0].resume()
    database.wait_gone(database.enqueue("jobs"))
    children[1].resume()

    database.wait_gone(*large)
    assert database.deliveries() == [1] * 3


@pytest.mark.rule("10.9")
@pytest.mark.parametrize(
    ("pool", "queue"),
    [((), "jobs"), (ONE_CHILD, "jobs"), pytest.param((), "async", marks=exhaustive)],
    ids=["threads", "processes", "async"],
)
def test_worker_that_wakes_from_a_freeze_does_not_start_finished_work(
    database, shared_clock, pool, queue
):
    database.queue(queue, lock_duration=60, backoff_base=0)
    message = database.enqueue(queue, subject="freezes")
    frozen = database.start(*pool, **OBSERVED)
    wait_until(lambda: psutil.Process(frozen.pid).status() == psutil.STATUS_STOPPED, "the freeze")
    shared_clock.advance(61)
    database.release(message)
    assert database.start("--burst").ended_well()

    frozen.signal(signal.SIGCONT)
    frozen.wait_said(f"message #{message.pk} of {message.queue} was taken from this worker")
    database.wait_gone(database.enqueue(queue))
    frozen.stop()

    assert database.deliveries() == [2, 1]


def test_children_outlive_the_fork_server_and_are_then_spawned(database):
    message = database.enqueue_waiting()
    worker = database.start(*ONE_CHILD, "--max-messages=1")
    child = psutil.Process(pid_of(database.beside / "started.1"))

    child.parent().kill()
    wait_until(lambda: child.ppid() != worker.pid and len(family(worker)) == 0, "the server's end")
    database.go_on()

    database.wait_gone(message, database.enqueue("jobs"))
    assert database.deliveries() == [1, 1]
    worker.stop()


def family(worker):
    members = psutil.Process(worker.pid).children(recursive=True)
    return [member for member in members if member.status() != psutil.STATUS_ZOMBIE]


@exhaustive
def test_project_with_a_thread_of_its_own_gets_spawned_children(database):
    worker = database.start(*ONE_CHILD, MQLITE_TEST_OWN_THREAD="1").wait_ready()

    database.wait_gone(database.enqueue("jobs"))

    assert [child.ppid() for child in worker.children] == [worker.pid]
    worker.stop()


def test_poison_candidate_gets_its_own_child_without_waiting(database):
    database.queue("jobs", lock_duration=HOUR, backoff_base=0, max_attempts=5)
    candidate = database.enqueue("jobs", {"kill": True})
    for _ in range(2):
        database.claim("jobs", worker="dead")
        database.release_worker("dead")
    healthy = [database.enqueue_waiting(started=database.file(str(n))) for n in range(3)]

    database.start(*THREADED)

    database.wait_state(candidate, "dead_lettered")
    database.go_on()
    database.wait_gone(*healthy)
    healthy_effects = [row for row in database.effects() if row[0] != candidate.pk]
    assert [delivery for _, delivery, _ in healthy_effects] == [1] * 3


@exhaustive
def test_progress_that_a_child_has_throttled_is_written(database):
    steps = {"progress": [0.1, 0.2], "wait_for": database.file("go-on")}
    message = database.enqueue("nobody", steps)

    database.start(*ONE_CHILD, **OBSERVED)

    wait_until(lambda: (database.row(message)["progress"] or {}).get("fraction") == 0.2, "progress")


@exhaustive
@pytest.mark.new_interpreter
def test_child_that_receives_term_finishes_its_handler_and_is_replaced(database):
    message = database.enqueue_waiting()
    worker = database.start(*ONE_CHILD)
    os.kill(pid_of(database.beside / "started.1"), signal.SIGTERM)

    database.go_on()

    worker.wait_ready(2)
    database.wait_gone(message, database.enqueue("jobs"))
    assert database.deliveries() == [1, 1]
    assert "ERROR" not in worker.output


@pytest.mark.postgresql_only("counts the sessions of a server")
@pytest.mark.parametrize("environment", [{}, {"MQLITE_TEST_POOL": "1"}], ids=["plain", "pool"])
def test_idle_pool_has_three_connections_whatever_its_size(database, environment):
    worker = database.start("--pool=processes", "--processes=6", **environment).wait_ready(6)
    message = database.enqueue_waiting(quiet=True)
    database.wait_started()
    others = (
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"
        " AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
    )

    wait_until(lambda: database.scalar(others) == 3, "the loop, the renewer and the listener")

    database.go_on()
    database.wait_gone(message)
    worker.stop()

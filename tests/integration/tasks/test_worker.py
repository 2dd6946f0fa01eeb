"""Tasks in real `runworker` processes, including killed ones."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from django.tasks import TaskResultStatus
from django.test import override_settings

from django_mqlite.worker.running.watcher import CANCEL_GRACE_MS
from tests.support.forks import start_module
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.worker_app.tasks import (
    break_transaction_until_the_last,
    double,
    double_async,
    fail_until_the_last,
    hang,
    stop_at_a_breakpoint,
)
from tests.support.workers import WorkerRouter


@pytest.fixture(autouse=True)
def workers_database(database):
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        yield


def is_finished(result):
    result.refresh()
    return result.is_finished


def test_worker_serves_the_queue_that_migrate_created(database):
    results = [double.enqueue(21), double_async.enqueue(4)]

    worker = database.start("--burst")

    assert worker.ended_well()
    for result in results:
        result.refresh()
    assert [result.status for result in results] == [TaskResultStatus.SUCCESSFUL] * 2
    assert [result.return_value for result in results] == [42, 8]
    assert f":{worker.pid}:" in results[0].worker_ids[0]


@pytest.mark.any_database
def test_breakpoint_in_a_task_reads_the_input_of_the_worker(database):
    result = stop_at_a_breakpoint.enqueue(21)
    command = ("django", "runworker", "--threads=1", "--burst")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    with start_module(*command, env=os.environ | database.environment(), **pipes) as worker:
        output, _ = worker.communicate("p number * 2\ncontinue\n", timeout=PATIENCE)

    result.refresh()
    assert (result.return_value, result.attempts) == (21, 1)
    assert "(Pdb) 42" in output


def test_worker_serves_a_queue_of_tasks_by_name(database):
    result = double.enqueue(21)

    assert database.start("--queues=default", "--processes=2", "--burst").ended_well()

    result.refresh()
    assert result.return_value == 42


def test_task_of_a_killed_worker_runs_again(database):
    result = double.enqueue(21, started=database.file("started"), wait=database.file("go-on"))
    worker = database.start()
    wait_until(database.beside.joinpath("started.1").exists, "the task to start")
    result.refresh()
    assert result.status == TaskResultStatus.RUNNING

    worker.kill()
    database.expire_leases()
    database.beside.joinpath("go-on").touch()
    assert database.start("--max-messages=1").ended_well()

    result.refresh()
    assert (result.status, result.return_value) == (TaskResultStatus.SUCCESSFUL, 42)
    assert result.attempts == 2
    assert f":{worker.pid}:" in result.worker_ids[0]
    assert result.errors[0].exception_class.__name__ in ("LeaseExpired", "WorkerDied")


def test_task_that_kills_every_worker_fails_with_the_reason(database):
    database.queue("default", lock_duration=HOUR)
    result = double.using(max_attempts=2).enqueue(21, kill_attempts=9)

    for _ in range(2):
        assert database.start("--max-messages=1").exit_code() == -signal.SIGKILL
        database.expire_leases()
    last = database.start().wait_ready()
    wait_until(lambda: is_finished(result), "the task to end")

    assert result.status == TaskResultStatus.FAILED
    assert result.attempts == 2
    assert len(result.errors) == 2
    for error in result.errors:
        assert error.exception_class.__name__ in ("LeaseExpired", "WorkerDied")
        assert error.traceback
    last.terminate()
    assert last.ended_well()


@pytest.mark.rule("14.3")
def test_process_of_a_task_beyond_its_timeout_is_replaced(database, shared_clock):
    result = hang.using(timeout=0.5).enqueue("wait", started := database.file("started"))
    worker = database.start("--processes=2")
    wait_until(Path(started).exists, "the start of the task")

    worker.wait_stuck(shared_clock)

    wait_until(lambda: is_finished(result), "the end of the task")

    assert result.status == TaskResultStatus.FAILED
    assert [error.exception_class.__name__ for error in result.errors] == ["TimeoutError"]
    worker.wait_ready(3)
    worker.terminate()
    assert worker.exit_code() == 0


@pytest.mark.rule("14.4")
def test_worker_carries_on_after_it_has_stopped_a_task(database, shared_clock):
    task = double.using(timeout=0.5, max_attempts=1)
    result = task.enqueue(21, started=database.file("started"), wait=database.file("never"))

    worker = database.start()
    database.wait_started()
    shared_clock.advance(1 + CANCEL_GRACE_MS / 1_000)

    wait_until(lambda: is_finished(result), "the end of the task")
    shared_clock.advance(CANCEL_GRACE_MS / 1_000)

    assert result.status == TaskResultStatus.FAILED
    following = double.enqueue(21)
    wait_until(lambda: is_finished(following), "the next task")
    assert "ran longer than its timeout, 0.5 s" in worker.output
    worker.terminate()
    assert worker.exit_code() == 0


@pytest.mark.parametrize("task", [fail_until_the_last, break_transaction_until_the_last])
def test_last_attempt_is_known_where_the_task_cannot_query(database, task):
    database.queue("default", backoff_base=0, max_attempts=3)
    result = task.enqueue()

    database.start()

    wait_until(lambda: is_finished(result), "the end of the task")
    assert result.return_value == 3

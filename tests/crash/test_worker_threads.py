"""A thread that other code kills ends its process, which is replaced as after a crash."""

import json

import pytest

from tests.support.waiting import HOUR

pytestmark = pytest.mark.new_interpreter

HANDLERS = [f"tests.support.worker_app.{name}" for name in ("handlers", "thread_killers")]
KILLERS = {"MQLITE_TEST_OPTIONS": json.dumps({"HANDLERS": HANDLERS})}
LOG = "a worker thread was ended by SystemExit between two attempts; this process is exiting"


def enqueue_killer(database, queue):
    database.queue(queue, lock_duration=HOUR, backoff_base=0, retain_completed=HOUR)
    return database.enqueue(queue)


def assert_completed_after_a_crash(database, message):
    database.wait_empty()
    row = database.row(message)
    assert (row["state"], database.deliveries()) == ("completed", [1, 2])
    assert [error["class"] for error in row["errors"]] == ["django_mqlite.exceptions.WorkerDied"]


@pytest.mark.parametrize("queue", ["kills-own-thread", "kills-idle-thread", "kills-sync-thread"])
def test_killed_thread_ends_the_worker_and_loses_no_message(database, queue):
    message = enqueue_killer(database, queue)
    arguments = ("--threads=2", f"--queues={queue},noop")

    first = database.start(*arguments, **KILLERS)

    assert first.exit_code() == 1
    assert LOG in first.output
    assert (database.state(message), database.row(message)["errors"] or []) == ("locked", [])

    second = database.start(*arguments, **KILLERS)

    assert_completed_after_a_crash(database, message)
    assert database.dead_letters() == []
    second.stop()


def test_supervisor_replaces_a_child_whose_thread_was_killed(database):
    message = enqueue_killer(database, "kills-own-thread")

    worker = database.start("--processes=2", "--queues=kills-own-thread", **KILLERS)

    assert_completed_after_a_crash(database, message)
    worker.wait_ready(starts=3)
    assert LOG in worker.output
    assert "exited with code 1" in worker.output
    worker.terminate()
    assert worker.exit_code() == 0

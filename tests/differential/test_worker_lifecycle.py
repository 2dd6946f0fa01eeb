"""Signals, bootsteps and the shutdown of `celery worker`."""

import os
import signal
from types import SimpleNamespace

import psutil
import pytest

from tests.support.waiting import wait_until

IN_MAIN = [
    "celeryd_init", "worker_init", "celeryd_after_setup", "worker_ready", "worker_shutting_down",
    "worker_shutdown",
]  # fmt: skip
IN_CHILDREN = [
    "worker_process_init", "task_prerun", "task_success", "task_postrun", "worker_process_shutdown",
]  # fmt: skip
LOGGING = ["after_setup_logger", "after_setup_task_logger"]


@pytest.fixture(scope="module")
def stopped(deploy, migrated):
    """A worker that ran one task in each of its two processes and has exited."""
    recorded = [*IN_MAIN, *IN_CHILDREN, *LOGGING, "task_received", "worker_before_create_process"]
    with deploy(migrated, RECORDED_SIGNALS=recorded, HAS_PROBE=True) as site:
        worker = site.start_worker("-c 2 -n mail@host")
        task_ids = [site.send("hold", "held") for _ in range(2)]
        children = sorted(event["pid"] for event in site.wait_for("held", 2))
        site.wait_for("alive", 2)
        site.release("held")
        assert list(map(site.outcome, task_ids)) == [["SUCCESS", None]] * 2
        worker.stop()
        yield SimpleNamespace(site=site, main=worker.pid, children=children)


def pids(site, key):
    return sorted(event["pid"] for event in site.events(key))


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.parametrize("name", IN_MAIN)
def test_signal_is_sent_once_in_the_main_process(stopped, name):
    events = stopped.site.events(name)

    assert [(event["pid"], event["sender"]) for event in events] == [(stopped.main, "mail@host")]


@pytest.mark.parametrize("name", IN_CHILDREN)
def test_signal_is_sent_once_in_each_child(stopped, name):
    assert pids(stopped.site, name) == stopped.children


@pytest.mark.parametrize("name", LOGGING)
def test_logging_signal_is_sent_once(stopped, name):
    assert pids(stopped.site, name) == [stopped.main]


def test_task_received_is_sent_once_for_each_task(stopped):
    expected = stopped.site.differs("Signals", redis=[stopped.main] * 2, mqlite=stopped.children)

    assert pids(stopped.site, "task_received") == expected


def test_worker_before_create_process_is_sent_for_each_child_by_an_ancestor(stopped):
    first, second = stopped.site.events("worker_before_create_process")

    assert first["pid"] == stopped.main
    assert second["pid"] not in stopped.children
    assert (second["pid"] == stopped.main) == stopped.site.differs(
        "Signals", redis=True, mqlite=False
    )


@pytest.mark.parametrize("names", [IN_MAIN, IN_CHILDREN], ids=["main", "children"])
def test_signals_are_sent_in_order(stopped, names):
    assert sorted(names, key=lambda name: stopped.site.events(name)[0]["time"]) == names


def test_bootstep_and_its_timer_run_in_the_main_process(stopped):
    calls = [(event["call"], event["pid"]) for event in stopped.site.events("bootstep")]

    assert calls == [(call, stopped.main) for call in ("init", "start", "stop")]
    assert set(pids(stopped.site, "alive")) == {stopped.main}


@pytest.mark.parametrize(
    ("kill", "number", "exit_code"),
    [(os.kill, signal.SIGTERM, 0), (os.killpg, signal.SIGINT, 1)],
    ids=["SIGTERM", "Ctrl+C"],
)
def test_warm_shutdown_finishes_only_the_running_task(site, kill, number, exit_code):
    site.settings["RECORDED_SIGNALS"] = ["worker_shutting_down"]
    worker = site.start_worker("-c 1")
    task_id = site.send("hold", "held")
    site.send("note", "waiting")
    site.wait_for("held")

    kill(worker.pid, number)
    site.wait_for("worker_shutting_down")
    with pytest.raises(AssertionError, match="still runs"):
        worker.exit_code(seconds=3)
    site.release("held")

    assert worker.exit_code() == exit_code
    assert site.outcome(task_id) == ["SUCCESS", None]
    assert site.events("waiting") == []
    assert site.evaluate("redis_client().llen('celery')") == 1


def test_cold_shutdown_ends_the_running_task(site):
    worker = site.start_worker("-c 1")
    task_id = site.send("hold", "held")
    (event,) = site.wait_for("held")
    # Celery can wait forever for a task whose start its main process has not noticed yet.
    is_active = f"{task_id!r} in repr(app.control.inspect().active())"
    wait_until(lambda: site.evaluate(is_active), "the worker to list the task")

    worker.signal(signal.SIGQUIT)

    worker.exit_code()
    wait_until(lambda: not is_running(event["pid"]), "the child to exit")
    assert site.events("held finished") == []
    site.start_worker("-c 1")
    site.drain()
    is_lost = f"'WorkerLostError' in repr(app.AsyncResult({task_id!r}).result)"
    expected = site.differs("A worker dies", redis=False, mqlite=True)
    wait_until(lambda: site.evaluate(is_lost) == expected, "the result of the task")
    assert len(site.events("held")) == 1


def test_killed_child_fails_its_task_and_is_replaced(site):
    site.start_worker("-c 1")

    assert site.outcome(site.send("die")) == ["FAILURE", "WorkerLostError"]
    site.drain()

"""`runworker --pool processes` runs each task in the main thread of a child."""

import time
from collections import Counter

import psutil
import pytest

from tests.disturbances.disturbances import GRACE
from tests.support.waiting import wait_until

exhaustive = pytest.mark.exhaustive


def start_pool(site, children, *arguments):
    return site.start("--pool=processes", f"--processes={children}", *arguments)


def pids(site):
    return [entry.pid for entry in site.ledger.entries("start")]


@pytest.mark.rule("14.8")
def test_each_task_has_the_main_thread_of_a_child(site):
    kinds = ["handler", "task", "celery"]
    for kind in kinds:
        site.enqueue(kind, kind, "use_alarm", "finish")

    worker = start_pool(site, 3, "--burst")
    site.wait_for("wait", "finish", 3)
    site.ledger.open("finish")

    assert worker.ended_well()
    assert len(set(pids(site)) - {worker.pid}) == 3
    assert site.ledger.counts("end") == dict.fromkeys(kinds, 1)


@exhaustive
def test_burst_runs_one_task_at_a_time_and_all_successors(site):
    for kind in ("chain", "chord", "batch", "async handler"):
        site.enqueue(kind, kind, "sleep", 0.1)

    assert start_pool(site, 1, "--burst").ended_well()

    assert [entry.event for entry in site.ledger.entries()] == ["start", "end"] * 9
    assert site.database.left() == 0


@pytest.mark.parametrize("call", ["recv", pytest.param("sleep", marks=exhaustive)])
@pytest.mark.parametrize(
    ("kind", "limit", "error"),
    [
        pytest.param("task", {"timeout": 1}, "TimeoutError", id="timeout"),
        pytest.param(
            "atomic task",
            {"timeout": 1, "max_attempts": 1},
            "TimeoutError",
            id="atomic",
            marks=exhaustive,
        ),
        pytest.param("celery", {"soft_time_limit": 1}, "SoftTimeLimitExceeded", id="soft"),
        pytest.param("celery", {"time_limit": 1}, "Time", id="hard", marks=exhaustive),
    ],
)
def test_time_limit_interrupts_a_blocking_call_and_keeps_the_child(site, kind, limit, error, call):
    site.enqueue(kind, "blocked", call, **limit)
    site.enqueue("task", "next")

    start_pool(site, 1)
    site.database.wait_empty()

    (dead_letter,) = site.database.dead_letters()
    blocked, following = pids(site)
    assert error in str(dead_letter.errors)
    assert site.ledger.entries("raise", "blocked")
    assert blocked == following


@exhaustive
@pytest.mark.parametrize(
    ("kind", "call"), [("task", "sleep"), ("task", "recv"), ("celery", "recv"), ("batch", "sleep")]
)
def test_cancellation_interrupts_a_blocking_call_and_keeps_the_child(site, kind, call):
    result_id = site.enqueue(kind, "blocked", call)
    start_pool(site, 1)
    site.wait_for("start", "blocked")

    site.call("cancel", kind, result_id)
    site.enqueue("task", "next", "sleep", GRACE + 1)  # a late signal or kill would hit this task
    site.database.wait_empty()

    blocked, following = pids(site)
    assert site.ledger.entries("raise", "blocked")
    assert site.ledger.counts("end") == {"next": 1}
    assert blocked == following


@exhaustive
def test_discarded_task_that_holds_the_gil_is_killed(site):
    result_id = site.enqueue("task", "stuck", "hold_gil")
    site.enqueue("task", "next")
    start_pool(site, 1)
    site.wait_for("start", "stuck")

    site.call("cancel", "task", result_id)
    site.database.wait_empty()

    assert site.ledger.counts("end") == {"next": 1}


@exhaustive
def test_task_that_holds_the_gil_is_killed_alone(site):
    site.enqueue("task", "healthy", "wait", "finish")
    start_pool(site, 2)
    site.wait_for("start", "healthy")

    site.enqueue("task", "stuck", "hold_gil", timeout=1)
    (stuck,) = site.wait_for("start", "stuck")
    wait_until(lambda: not psutil.pid_exists(stuck.pid), "the child to be killed")
    site.enqueue("task", "next")
    site.wait_for("end", "next")
    site.ledger.open("finish")
    site.database.wait_empty()

    (dead_letter,) = site.database.dead_letters()
    assert "TimeoutError" in str(dead_letter.errors)
    assert site.ledger.counts("end") == {"healthy": 1, "next": 1}


@exhaustive
@pytest.mark.parametrize("arguments", [[], ["--burst"]], ids=["service", "burst"])
def test_child_is_replaced_after_max_messages(site, arguments):
    for number in range(5):
        site.enqueue("task", str(number))

    start_pool(site, 1, "--max-messages=2", *arguments)
    site.database.wait_empty()

    assert list(Counter(pids(site)).values()) == [2, 2, 1]
    assert site.database.dead_letters() == []


@exhaustive
def test_child_is_replaced_above_max_memory(site):
    site.enqueue("task", "small")
    site.enqueue("task", "large", "leak", 250)

    start_pool(site, 1, "--max-memory=250")
    (end,) = site.wait_for("end", "large")
    wait_until(lambda: not psutil.pid_exists(end.pid), "the child to exit")
    site.enqueue("task", "next")
    site.database.wait_empty()

    small, large, following = pids(site)
    assert small == large != following
    assert site.database.dead_letters() == []


@exhaustive
@pytest.mark.new_interpreter
def test_term_drains_after_a_task_has_used_signals_in_asyncio(site):
    site.enqueue("task", "asyncio", "use_asyncio_signals")
    site.enqueue("task", "running", "wait", "finish")
    site.enqueue("task", "waiting")
    worker = start_pool(site, 1, "--shutdown-timeout=3600")
    site.wait_for("start", "running")

    worker.terminate()
    time.sleep(3)  # for the request to reach the child
    site.ledger.open("finish")

    assert worker.ended_well()
    assert site.ledger.counts("end") == {"asyncio": 1, "running": 1}
    assert site.database.left() == 1

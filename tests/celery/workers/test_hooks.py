"""Time limits, worker signals, logs and Sentry in real workers."""

import pytest
from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded

from tests.support.waiting import wait_until

from . import hooked
from .project import add, fail, notes

INTERRUPTIBLE = ("loop", "query", "subprocess")


@pytest.fixture(autouse=True)
def imported(configure):
    configure(imports=[hooked.__name__])


def test_limits_end_tasks_and_leave_the_worker_running(app, database):
    soft = [hooked.block.apply_async([how], soft_time_limit=0.2) for how in INTERRUPTIBLE]
    hard = [hooked.block.apply_async([how], time_limit=0.2) for how in INTERRUPTIBLE]
    hard.append(app.send_task("spin", time_limit=None))

    worker = database.start("--burst", "--threads", "7")

    assert worker.exit_code() == 0, worker.output
    assert [type(result.result) for result in soft] == [SoftTimeLimitExceeded] * 3
    assert [type(result.result) for result in hard] == [TimeLimitExceeded] * 4
    assert [dead.delivery_count for dead in database.dead_letters()] == [1] * 7


@pytest.mark.exhaustive
@pytest.mark.parametrize(("how", "processes"), [("sleep", 1), ("sleep", 2), ("interpreter", 2)])
def test_stuck_task_ends_its_process_and_is_not_run_again(database, configure, how, processes):
    configure(task_acks_late=True)
    result = hooked.block.apply_async([how], time_limit=0.5)

    worker = database.start("--processes", str(processes))
    if processes == 1:
        assert worker.exit_code() == 1
        database.start()

    wait_until(result.ready, "the task to fail")
    assert isinstance(result.result, TimeLimitExceeded)
    assert notes() == [f"block {how}"]


@pytest.mark.parametrize("processes", [1, pytest.param(2, marks=pytest.mark.exhaustive)])
@pytest.mark.new_interpreter
def test_each_process_sends_the_worker_signals_once(database, processes):
    result = hooked.is_unobserved.delay()
    environment = {hooked.SIGNALS: "1", "MQLITE_TEST_NO_LOGGING": "1"}
    worker = database.start("--processes", str(processes), **environment).wait_ready(processes)
    wait_until(result.ready, "the task to end")

    worker.stop()

    sent = {}
    for pid, name in map(str.split, notes()):
        sent.setdefault(pid, []).append(name)
    assert list(sent.values()) == [list(hooked.WORKER_SIGNALS)] * processes
    assert result.result == "a secret result"  # Celery's Django fixup has connected nothing
    assert "WARNING a task's warning" in worker.output
    assert "secret" not in worker.output


def test_sentry_gets_one_event_per_failure_in_the_trace_of_the_sender(database):
    pytest.importorskip("sentry_sdk", reason="NOT TESTED: sentry-sdk is absent")
    traces = [digit * 32 for digit in "123"]
    headers = [{"headers": {"sentry-trace": f"{trace}-{'4' * 16}-1"}} for trace in traces]
    fail.apply_async(headers=headers[0])
    add.apply_async((1, 2), link=fail.s(), headers=headers[1])  # Sentry passes this trace on
    hooked.spin.apply_async(headers=headers[2])

    worker = database.start("--burst", **{hooked.SENTRY: "1"})

    assert worker.exit_code() == 0, worker.output
    assert sorted(note for note in notes() if note.startswith("sentry")) == [
        f"sentry KeyError {traces[0]}",
        f"sentry KeyError {traces[1]}",
        f"sentry TimeLimitExceeded {traces[2]}",
    ]
    assert worker.output.count("KeyError('boom')\nTraceback") == 2

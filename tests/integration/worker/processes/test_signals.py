"""The table of docs/reference/workers.md: what ends an idle or a busy worker, and how.

PROOFS, at the end, names the tests of each row.
"""

import os
import re
import signal
import time
from pathlib import Path
from pkgutil import resolve_name

import psutil
import pytest

from django_mqlite.queue.workers import registered_workers
from django_mqlite.worker.shutdown import REPEAT_PERIOD
from tests.support.source import ROOT
from tests.support.subsets import cross_product
from tests.support.waiting import HOUR, wait_until
from tests.support.worker_app.conditions import SLOW_EXIT
from tests.support.workers import ALIAS, wait_all_gone

STOPS = [signal.SIGTERM, signal.SIGINT]

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.skipif(
        not hasattr(os, "killpg"), reason="NOT TESTED: groups of processes are POSIX"
    ),
]


@pytest.fixture(autouse=True)
def patient_supervisor(set_constants, quick_watchdogs):
    """Let children end by themselves, however slow they are."""
    set_constants({"worker.processes.supervisor.KILL_AFTER": HOUR})


@pytest.fixture
def jobs(database):
    for queue in ("jobs", "atomic"):
        database.queue(queue, lock_duration=HOUR, max_attempts=2)


@pytest.fixture
def reloading(database):
    """A module that the test may change, and options for a worker that imports it."""
    project = database.beside / "project"
    project.mkdir()
    code = project / "changing.py"
    code.write_text("VERSION = 1\n")
    return code, {"PYTHONPATH": str(project), "MQLITE_TEST_IMPORT": "changing"}


def change(code: Path) -> None:
    """Change the file, and its size: Python keeps bytecode while second and size are the same."""
    code.write_text("VERSION = 2  # changed\n")


def rows_of(database, messages):
    rows = [database.row(message) for message in messages]
    return [(row["state"], row["delivery_count"], row["interruptions"]) for row in rows]


# Idle


@pytest.mark.parametrize("number", STOPS)
def test_idle_worker_exits_on_a_signal(database, number):
    worker = database.start().wait_ready()

    worker.signal(number)

    assert worker.ended_well()
    assert "stopped after 0 attempts" in worker.output


def test_repeated_term_lets_the_running_handler_finish(database, busy):
    worker, message = busy()
    worker.terminate()
    wait_until(lambda: registered_workers(ALIAS)[0].is_stopping, "the worker to show as stopping")
    time.sleep(2 * REPEAT_PERIOD)

    worker.terminate()
    database.go_on()

    assert worker.ended_well()
    assert database.state(message) == "gone"


def test_second_signal_ends_an_idle_worker(database):
    worker = database.start().wait_ready()

    worker.terminate()
    worker.terminate()

    # The second signal repeats the first, or insists, or arrives when the command has returned.
    assert worker.exit_code() in (0, 128 + signal.SIGTERM, -signal.SIGTERM)
    assert database.is_sound()


def test_killed_idle_worker_leaves_a_sound_file_and_no_lease(database):
    worker = database.start().wait_ready()
    database.wait_registered(1)

    worker.kill()

    assert database.is_sound()
    assert database.scalar("SELECT count(*) FROM mqlite_messages WHERE state = 'locked'") == 0
    assert database.start("--burst").ended_well()
    assert database.registered() == 0


def test_idle_children_exit_without_their_supervisor(database):
    worker = database.start("--processes=2", "--threads=1").wait_ready(2)
    children = worker.children

    worker.kill()

    assert len(children) == 2
    wait_all_gone(children)


# Busy


# Children handle the two signals differently, so CI sends both to them.
@pytest.mark.parametrize(
    ("processes", "arguments", "number"),
    [
        (1, [], signal.SIGTERM),
        pytest.param(1, [], signal.SIGINT, marks=pytest.mark.exhaustive),
        pytest.param(1, ["--reload"], signal.SIGTERM, marks=pytest.mark.exhaustive),
        (1, ["--reload"], signal.SIGINT),
        (2, [], signal.SIGTERM),
        (2, [], signal.SIGINT),
    ],
    ids=str,
)
def test_busy_worker_finishes_its_handlers_on_a_signal(
    database, busy_processes, processes, arguments, number
):
    """systemd and the keyboard send the signal to the whole process group."""
    worker, held = busy_processes(processes, *arguments, launcher="own_group")
    waiting = database.enqueue("jobs")

    os.killpg(worker.pid, number)
    worker.wait_said(f"starting no new work; waiting for {processes} running attempt")
    assert {database.state(message) for message in held.values()} == {"locked"}
    database.go_on()

    assert worker.ended_well()
    database.wait_gone(*held.values())
    assert len(database.effects()) == processes
    assert database.row(waiting)["delivery_count"] == 0


@pytest.mark.rule("10.7")
@pytest.mark.usefixtures("jobs")
@pytest.mark.parametrize("processes", [1, 2])
def test_handler_beyond_shutdown_timeout_releases_its_message(database, busy_processes, processes):
    worker, held = busy_processes(processes, "--shutdown-timeout=0.1")

    worker.terminate()

    assert worker.ended_well()
    assert rows_of(database, held.values()) == [("active", 0, 1)] * processes
    for message in database.claim("jobs", limit=2):
        assert "stopped" in message.errors[0]["message"]


@pytest.mark.usefixtures("jobs")
@pytest.mark.parametrize("processes", [1, 2])
def test_atomic_handler_beyond_shutdown_timeout_leaves_no_effect(database, processes):
    worker = database.start(
        *(f"--processes={processes}", "--threads=1", "--shutdown-timeout=0.1"),
        MQLITE_TEST_TIMEOUT="0.1",
    )
    database.wait_registered(1)  # so that the handler does not wait for that write
    message = database.enqueue_waiting("atomic")
    database.wait_started()

    worker.terminate()

    assert worker.exit_code() == 0
    assert "exited with code 1" not in worker.output
    assert "Traceback" not in worker.output
    assert rows_of(database, [message]) == [("active", 0, 1)]
    assert database.effects() == []


@pytest.mark.usefixtures("jobs", "short_repeat_period")
@cross_product(processes=[1, 2], second=STOPS)
def test_second_signal_ends_a_busy_worker_and_keeps_its_leases(
    database, busy_processes, processes, second
):
    slow_exit = {SLOW_EXIT: "1"} if processes > 1 else {}  # the supervisor sees its children die
    worker, held = busy_processes(processes, **slow_exit)
    children = worker.children
    worker.terminate()
    worker.wait_said(f"starting no new work; waiting for {processes} running attempt")

    def insist() -> bool:
        """Signal again: a signal at nearly the same time as the first one only repeats it."""
        worker.signal(second)
        return worker.popen.poll() is not None

    wait_until(insist, "the worker to exit")

    assert worker.exit_code() == 128 + second
    wait_all_gone(children)
    assert rows_of(database, held.values()) == [("locked", 1, 0)] * processes


@pytest.mark.usefixtures("jobs", "short_repeat_period")
def test_second_signal_ends_a_worker_whose_output_cannot_be_written(database):
    database.enqueue_waiting("jobs")
    worker = database.start("--skip-checks", launcher="full_disk")
    database.wait_started()

    def insist() -> bool:
        worker.terminate()
        return worker.popen.poll() is not None

    wait_until(insist, "the worker to exit")

    assert worker.exit_code() == 128 + signal.SIGTERM


@pytest.mark.parametrize("processes", [1, 2])
def test_busy_worker_finishes_its_handlers_without_its_parent(database, busy_processes, processes):
    worker, held = busy_processes(processes, launcher="child")
    orphans = psutil.Process(worker.pid).children(recursive=True)
    waiting = database.enqueue("jobs")

    worker.kill()
    worker.wait_said(f"starting no new work; waiting for {processes} running attempt")
    database.go_on()

    wait_all_gone(orphans)
    database.wait_gone(*held.values())
    assert len(database.effects()) == processes
    assert database.row(waiting)["delivery_count"] == 0


@pytest.mark.parametrize("queue", ["jobs", "holds"])
def test_busy_children_end_at_once_with_their_main_process(database, queue):
    """Nobody renews their leases, so their handlers would overlap the retries."""
    message = database.enqueue_waiting(queue)
    worker = database.start("--processes=2", f"--queues={queue}").wait_ready(2)
    database.wait_started()
    family = psutil.Process(worker.pid).children(recursive=True)

    worker.kill()

    wait_all_gone(family)
    assert (database.state(message), database.effects()) == ("locked", [])


def test_reaper_ends_without_its_parent(database):
    reaper = database.run("runreaper", launcher="child")
    reaper.wait_said("the reaper has started")
    orphans = psutil.Process(reaper.pid).children()

    reaper.kill()

    wait_all_gone(orphans)


def test_first_signal_after_the_parent_is_gone_lets_handlers_finish(database, busy_processes):
    """A signal to a process group ends the shell first, and the worker may notice that before."""
    worker, held = busy_processes(1, launcher="child")
    (orphan,) = [psutil.Process(pid) for pid in held]
    worker.kill()
    worker.wait_said("starting no new work")

    orphan.terminate()
    wait_until(lambda: not has_pending_signals(orphan.pid), "the signal to arrive")
    database.go_on()

    wait_all_gone([orphan])
    database.wait_gone(*held.values())


def has_pending_signals(pid: int) -> bool:
    """Return True while the process has a signal that was sent to it and not yet delivered."""
    status = Path(f"/proc/{pid}/status")
    return status.exists() and "ShdPnd:\t0000000000000000" not in status.read_text()


# Changed code


def test_idle_worker_restarts_when_its_code_changes(database, reloading):
    code, environment = reloading
    worker = database.start("--reload", "--queues=jobs", **environment).wait_ready()
    database.wait_registered(1)

    change(code)
    worker.wait_ready(2)

    assert "code has changed" in worker.output
    assert "imported version 2" in worker.output
    database.wait_gone(database.enqueue("jobs"))
    worker.stop()  # signals reach the process, which has the same pid, on its main thread


@pytest.mark.sqlite_only("the name of the database is a path")
def test_restarted_worker_is_in_its_first_directory(database, reloading):
    code, environment = reloading
    environment["MQLITE_TEST_DATABASE"] = os.path.relpath(database.path, ROOT)
    message = database.enqueue("wanders", str(database.beside))
    worker = database.start("--reload", "--queues=wanders", **environment).wait_ready()
    database.wait_gone(message)

    change(code)
    worker.wait_ready(2)

    worker.stop()


@pytest.mark.usefixtures("jobs")
@pytest.mark.parametrize("is_too_long", [False, True])
def test_busy_worker_finishes_its_handlers_before_a_restart(database, busy, reloading, is_too_long):
    code, environment = reloading
    limits = ["--shutdown-timeout=0.1"] if is_too_long else []
    worker, message = busy("--reload", *limits, **environment)

    change(code)
    if is_too_long:
        worker.wait_ready(2)
        assert "interrupted" in worker.output
    else:
        worker.wait_said("starting no new work")
        assert worker.output.count(" serves ") == 1
    database.go_on()
    worker.wait_ready(2)

    database.wait_gone(message)
    assert database.deliveries() == [1]
    worker.stop()


def test_signal_before_a_restart_ends_the_worker(database, busy, reloading):
    code, environment = reloading
    worker, message = busy("--reload", **environment)
    change(code)
    worker.wait_said("starting no new work")

    worker.terminate()
    wait_until(lambda: not has_pending_signals(worker.pid), "the signal to arrive")
    database.go_on()

    assert worker.ended_well()
    assert worker.output.count(" serves ") == 1
    assert database.state(message) == "gone"


# The table

PROOFS = {
    "TERM or INT": [
        test_idle_worker_exits_on_a_signal,
        test_busy_worker_finishes_its_handlers_on_a_signal,
    ],
    "`--shutdown-timeout` expires": [test_handler_beyond_shutdown_timeout_releases_its_message],
    "that timeout expires during a transaction": [
        test_atomic_handler_beyond_shutdown_timeout_leaves_no_effect
    ],
    "another TERM within 5 s": [test_repeated_term_lets_the_running_handler_finish],
    "any other second signal": [
        test_second_signal_ends_an_idle_worker,
        test_second_signal_ends_a_busy_worker_and_keeps_its_leases,
    ],
    "KILL": [
        test_killed_idle_worker_leaves_a_sound_file_and_no_lease,
        test_idle_children_exit_without_their_supervisor,
        test_busy_children_end_at_once_with_their_main_process,
        "tests.crash.test_worker:test_message_of_a_killed_worker_is_handled_by_another",
        "tests.integration.worker.upkeep.test_registry:test_killed_worker_is_noticed_by_another_within_two_seconds",
    ],
    "its parent exits": [
        test_busy_worker_finishes_its_handlers_without_its_parent,
        test_first_signal_after_the_parent_is_gone_lets_handlers_finish,
    ],
    "code changes under `--reload`": [
        test_idle_worker_restarts_when_its_code_changes,
        test_busy_worker_finishes_its_handlers_before_a_restart,
        test_signal_before_a_restart_ends_the_worker,
    ],
}


def test_every_row_of_the_table_of_signals_has_tests():
    page = (ROOT / "docs" / "reference/workers.md").read_text(encoding="utf-8")
    section = page.partition("\n## Signals\n")[2].partition("\n## ")[0]

    _heading, *events = re.findall(r"^\| (.+?) \|", section, flags=re.MULTILINE)

    assert events == list(PROOFS)
    for tests in PROOFS.values():
        assert tests
        assert all(callable(test) or resolve_name(test) for test in tests)

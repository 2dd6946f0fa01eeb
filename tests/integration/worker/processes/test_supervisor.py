"""`runworker --processes`: children work, die, are replaced, recycled and killed.

How they stop: test_signals.py.
"""

import json
import os
import signal
from itertools import pairwise
from types import SimpleNamespace

import pytest

from django_mqlite.models import Message
from django_mqlite.queue.workers import registered_workers
from django_mqlite.timing import monotonic_ms
from django_mqlite.worker.claiming.pending_settles import PendingSettles
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.processes import child, protocol, supervisor
from django_mqlite.worker.processes.channel import Channel
from django_mqlite.worker.processes.process_pool import ProcessPool
from django_mqlite.worker.running.watcher import CANCEL_GRACE_MS
from django_mqlite.worker.shutdown import Shutdown
from tests.support.subsets import short_and_long
from tests.support.waiting import HOUR, wait_until
from tests.support.workers import wait_all_gone

TWO = ("--processes=2", "--threads=1")
LEASE = HOUR
NO_PID = 2**22 + 1

OVERDUE = 1
"""Seconds after which the handlers of the queues `limited` and `blocks` exceed their timeout."""

GRACE = CANCEL_GRACE_MS / 1_000

pytestmark = pytest.mark.skipif(
    not hasattr(os, "killpg"), reason="NOT TESTED: groups of processes are POSIX"
)


def with_constants(**constants) -> dict[str, str]:
    """Return options for a worker with other constants than its children: `module__NAME`."""
    by_path = {name.replace("__", "."): value for name, value in constants.items()}
    return {"launcher": "constants", "MQLITE_TEST_CONSTANTS": json.dumps(by_path)}


@pytest.fixture(autouse=True)
def quick_supervisor(set_constants):
    set_constants(
        {
            "worker.processes.supervisor.MAX_START_DELAY": 0.01,
        }
    )


@pytest.fixture
def start(database):
    """Start two children with one thread each, and a queue whose leases do not expire."""

    def start(queue, *arguments, **options):
        database.queue(queue, lock_duration=LEASE, backoff_base=0)
        return database.start(*TWO, f"--queues={queue}", *arguments, **options)

    return start


def close_unstarted(parent):
    """Close a supervisor whose thread has not run, without letting it start a child."""
    parent._is_closing = True
    parent.start()
    parent.close()


def row_of(database, message):
    row = database.row(message)
    return row["state"], row["delivery_count"], row["interruptions"]


# Replaced and recycled


def test_other_workers_leave_a_dead_child_to_its_slow_supervisor(database, busy_processes):
    database.queue("jobs", lock_duration=LEASE)
    worker, held = busy_processes(2)
    victim, message = next(iter(held.items()))
    os.kill(worker.pid, signal.SIGSTOP)
    os.kill(victim, signal.SIGKILL)

    other = database.start("--queues=more-jobs")
    wait_until(
        lambda: other.pid in {record.pid for record in registered_workers("worker")},
        "the other worker's first sweep, after which it registers",
    )
    os.kill(worker.pid, signal.SIGCONT)

    wait_until((database.beside / "started-0.2").exists, "the second delivery")
    assert "exited with code -9" in database.row(message)["errors"][0]["message"]


def test_child_that_dies_during_a_shutdown_is_released_at_once(database, busy_processes):
    database.queue("jobs", lock_duration=LEASE)
    worker, held = busy_processes(2, f"--shutdown-timeout={HOUR}", "--no-reaper")
    victim, message = next(iter(held.items()))
    worker.terminate()
    worker.wait_said("waiting for 2 running attempts")

    os.kill(victim, signal.SIGKILL)

    database.wait_state(message, "active")


def test_killed_child_is_replaced_and_its_message_released_at_once(database, busy_processes):
    database.queue("jobs", lock_duration=LEASE)
    worker, held = busy_processes(2)
    victim, message = next(iter(held.items()))

    os.kill(victim, signal.SIGKILL)
    wait_until((database.beside / "started-0.2").exists, "the second delivery")
    row = database.row(message)
    assert row["delivery_count"] == 2
    assert int((database.beside / "started-0.2").read_text() or 0) != victim
    assert "exited with code -9" in row["errors"][0]["message"]
    database.go_on()
    database.wait_gone(*held.values())
    wait_until(lambda: len(worker.children) == 2, "the replacement")
    worker.stop()
    assert "exited with code -9" in worker.output
    assert database.registered() == 0


@pytest.mark.new_interpreter
def test_children_that_exit_at_start_are_given_up(database):
    constants = with_constants(processes__supervisor__MAX_FAILED_STARTS=3)
    worker = database.start(*TWO, MQLITE_TEST_DIE_YOUNG="1", **constants)

    assert worker.exit_code() == 1

    assert 3 <= worker.output.count("exited with code 7") <= 4
    assert "Traceback" not in worker.output


@pytest.mark.parametrize(
    ("has_started", "delays"), [(False, [1, 2, 4, 8, 16, 30, 30]), (True, [0] * 7)]
)
def test_start_is_delayed_only_after_a_child_that_was_never_ready(monkeypatch, has_started, delays):
    now, starts = SimpleNamespace(at=100.0), []

    def dead_process(*sockets):
        starts.append(now.at)
        if has_started:
            Channel(sockets[0], blocking=True).send(protocol.Ready())
        return SimpleNamespace(pid=NO_PID, exitcode=7, close=lambda: None)

    monkeypatch.setattr(child, "_spawn", dead_process)
    monkeypatch.setattr(child.Child, "kill_orphans", lambda child: None)
    monkeypatch.setattr(supervisor, "time", SimpleNamespace(monotonic=lambda: now.at))
    options = WorkerOptions(using="default", queues=(), children=1)
    parent = ProcessPool(options, Shutdown(), on_finished=lambda: None).supervisor

    while len(starts) < 8:
        seconds = parent.poll()
        now.at += 0 if parent.children else seconds
    close_unstarted(parent)

    assert [later - earlier for earlier, later in pairwise(starts)] == pytest.approx(delays)


@pytest.mark.parametrize(
    ("discarded", "stall", "killed_after"),
    [([], 0, 30), ([], 100, 30), ([True], 0, 5), ([True, False], 0, 30), ([False], 0, None)],
    ids=["idle", "own stall", "discarded", "beside a healthy one", "healthy"],
)
def test_silent_child_is_killed_after_its_limit(queue, monkeypatch, discarded, stall, killed_after):
    now, ends, kills = SimpleNamespace(at=0.0), [], []
    process = SimpleNamespace(pid=NO_PID, exitcode=None, close=lambda: None)
    monkeypatch.setattr(child, "_spawn", lambda end, _: ends.append(end.dup()) or process)
    monkeypatch.setattr(child.Child, "kill", lambda *_: kills.append(now.at - stall))
    monkeypatch.setattr(supervisor, "time", SimpleNamespace(monotonic=lambda: now.at))
    options = WorkerOptions(using="default", queues=(), children=1)
    parent = ProcessPool(options, Shutdown(), on_finished=lambda: None).supervisor
    parent.poll()
    (silent,) = parent.children
    silent.is_ready, silent.heard_at = True, 0.0
    for is_discarded in discarded:
        Message.objects.enqueue("jobs", None)
        (message,) = Message.objects.claim("jobs")
        silent.messages[message.claimed_token] = message
        silent.discarded |= {message.claimed_token: -1} if is_discarded else {}

    for second in range(stall, stall + 400):
        now.at = second
        parent.poll()
    parent.children.pop().close()
    ends[0].close()
    close_unstarted(parent)

    assert min(kills, default=None) == killed_after


def test_supervisor_with_an_unusable_database_exits_with_its_children(database):
    worker = database.start(*TWO, **with_constants(database_errors__GIVE_UP_AFTER=0.1))
    children = worker.wait_ready(2).children

    with database.other_program() as other:
        other.execute("ALTER TABLE mqlite_messages RENAME TO elsewhere")

    assert worker.exit_code() == 1
    wait_all_gone(children)
    assert "manage.py migrate" in worker.output
    assert "Traceback" not in worker.output


@pytest.mark.parametrize("count", short_and_long(6, 10))
def test_child_is_recycled_after_max_messages(database, start, count):
    database.enqueue_many("jobs", count)

    worker = start("jobs", "--max-messages=2")
    database.wait_empty()

    names = database.rows("SELECT pid FROM worker_app_effect")
    assert len(names) == count
    assert max(names.count(name) for name in names) <= 2
    assert len(set(names)) >= count / 2
    worker.stop()
    assert worker.output.count(" serves ") == 2
    spent = {row[0] for row in names if names.count(row) == 2}
    assert spent
    assert not [pid for pid in spent if f"process {pid} exited" in worker.output]


@pytest.mark.usefixtures("quick_watchdogs")
def test_child_beyond_max_memory_is_recycled(database, start):
    worker = start("grow", "--max-memory=250")
    grown = database.enqueue("grow", {"started": database.file("started"), "megabytes": 300})
    database.wait_gone(grown)

    worker.wait_said("more than the memory limit of 250 MB")
    worker.wait_ready(3)

    worker.wait_said("exited with code 0")  # the replacement may be ready first
    assert "ERROR" not in worker.output
    assert "too low" not in worker.output
    worker.stop()


def test_process_beyond_max_memory_before_its_first_message_fails(database):
    """Otherwise processes would be replaced without end."""
    worker = database.start("--max-memory=1")

    assert worker.exit_code() == 1
    assert worker.output.count("the memory limit of 1 MB is too low: the project's imports") == 1


def test_message_that_kills_its_children_becomes_a_dead_letter(database):
    database.queue("jobs", lock_duration=LEASE, max_attempts=2, backoff_base=0)
    message = database.enqueue("jobs", {"kill": True})

    worker = database.start(*TWO)

    wait_until(database.dead_letters, "the dead letter")
    worker.wait_said("exited with code -9")

    (letter,) = database.dead_letters()
    assert (letter.pk, letter.dead_letter_reason) == (message.pk, "MaxDeliveryCountExceeded")
    assert [error["delivery"] for error in letter.errors] == [1, 2]
    assert database.deliveries() == [1, 2]


def test_burst_in_which_a_child_is_killed_fails(database):
    database.queue("jobs", lock_duration=LEASE, max_attempts=1)
    for _ in range(2):
        database.enqueue("jobs", {"kill": True})
    healthy = database.enqueue("jobs")

    burst = database.start(*TWO, "--burst")

    assert burst.exit_code() == 1
    assert "exited with code -9" in burst.output
    assert database.state(healthy) == "gone"


def test_burst_of_processes_ends_when_no_message_is_left(database):
    ids = database.enqueue_many("jobs", 20)

    assert database.start(*TWO, "--burst").ended_well()

    assert sorted(database.handled()) == ids


# Handlers that hold the interpreter or never end


@pytest.mark.rule("10.7")
def test_delivery_of_a_child_killed_at_shutdown_is_not_counted(database, start):
    """The child cannot give the message back, because its handler holds the interpreter."""
    worker = start(
        "holds", "--shutdown-timeout=0.1", **with_constants(processes__supervisor__KILL_AFTER=0.1)
    )
    message = database.enqueue_waiting("holds")
    database.wait_started()

    worker.terminate()

    worker.exit_code()
    assert row_of(database, message) == ("active", 0, 1)
    assert "did not exit in time" in worker.output


def test_supervisor_keeps_the_lease_of_a_child_that_holds_the_interpreter(database, shared_clock):
    database.queue("holds", lock_duration=60)
    message = database.enqueue_waiting("holds")
    worker = database.start(*TWO, "--queues=holds")
    database.wait_started()

    for _ in range(3):
        database.wait_renewed(message, shared_clock, after=50)
    database.go_on()

    database.wait_gone(message)
    assert database.deliveries() == [1]
    worker.stop()


@pytest.mark.rule("14.3")
@pytest.mark.rule("14.5")
@pytest.mark.parametrize("queue", ["limited", "blocks"])
def test_child_beyond_its_timeout_is_replaced_and_its_message_retried(
    database, start, shared_clock, queue
):
    steps = {"started": database.file("started"), "told": database.file("told")}
    worker = start(queue)
    message = database.enqueue(queue, steps)
    database.wait_started()

    shared_clock.advance(OVERDUE)
    if queue == "limited":
        wait_until(database.beside.joinpath("told").exists, "the handler to see its lost lease")
    worker.wait_stuck(shared_clock)

    database.wait_gone(message)
    database.wait_started(2)
    worker.wait_said(f"message #{message.pk} of {queue} will be delivered again: TimeoutError")
    worker.stop()


@pytest.mark.rule("14.3")
def test_killed_child_fails_only_its_overdue_deliveries(queue, clock):
    Message.objects.enqueue_many("jobs", range(4))
    messages = Message.objects.claim("jobs", limit=4)
    options = WorkerOptions(using="default", queues=("jobs",), children=1)
    pool = ProcessPool(options, Shutdown(), on_finished=lambda: None)
    by_token = {message.claimed_token: message for message in messages}
    killed = SimpleNamespace(messages=by_token, unfinished=messages, unstarted={}, killed="stuck")
    for message in messages:
        pool.start(message)
    pool._waiting.clear()
    for index, left_ms in [(0, 1_500), (1, 1_500), (2, 9_000), (1, None)]:
        deadline = left_ms and monotonic_ms() + left_ms
        pool.on_report(killed, protocol.Deadline(messages[index].claimed_token, deadline, left_ms))
    clock.advance(2)
    settles = PendingSettles(options, pool, handlers={}, observer=None, on_retry=lambda: None)

    pool.on_exit(killed, "exited with code -9")
    settles.collect()
    settles.write()

    rows = list(Message.objects.order_by("pk"))
    assert [(row.delivery_count, row.interruptions) for row in rows] == [(1, 0), *[(0, 1)] * 3]
    assert rows[0].errors[0]["message"].endswith("its timeout, 1.5 s")
    close_unstarted(pool.supervisor)


@pytest.mark.rule("14.4")
@pytest.mark.rule("14.5")
@pytest.mark.parametrize("queue", ["limited", "blocks"])
def test_stuck_handler_ends_a_worker_of_one_process(database, shared_clock, queue):
    database.queue(queue, lock_duration=LEASE, backoff_base=0)
    steps = {"started": database.file("started"), "told": database.file("told")}
    message = database.enqueue(queue, steps)
    worker = database.start(f"--queues={queue}", f"--shutdown-timeout={HOUR}")
    database.wait_started()

    shared_clock.advance(OVERDUE)
    worker.wait_stuck(shared_clock)

    assert worker.exit_code() == 1
    assert f"#{message.pk} of {queue} will be delivered again: TimeoutError" in worker.output
    assert worker.output.count("Traceback") == 1
    assert "unruly.py" in worker.output
    (again,) = database.claim(queue)
    assert (again.pk, again.delivery_count, again.interruptions) == (message.pk, 2, 0)


@pytest.mark.rule("14.3")
def test_neighbour_of_an_overdue_handler_finishes_beside_the_replacement(database, shared_clock):
    """Three messages that wait leave one slot of four, in the process of one of them."""
    for name in ("limited", "jobs"):
        database.queue(name, lock_duration=LEASE, backoff_base=0)
    neighbours = [database.enqueue("jobs", {"wait_for": database.file("go-on")}) for _ in range(3)]
    steps = {"started": database.file("started"), "told": database.file("told")}
    limited = database.enqueue("limited", steps)
    worker = database.start("--processes=2", "--threads=2", "--queues=jobs,limited")
    database.wait_started()

    shared_clock.advance(OVERDUE)
    worker.wait_stuck(shared_clock)

    worker.wait_ready(3)
    database.wait_gone(database.enqueue("jobs"))

    assert {row_of(database, message) for message in neighbours} == {("locked", 1, 0)}
    database.wait_state(limited, "scheduled")
    assert not database.beside.joinpath("started.2").exists()
    database.go_on()
    database.wait_empty()
    assert database.deliveries() == [1] * 4
    worker.stop()


@pytest.mark.usefixtures("shared_clock")
def test_handler_that_always_holds_the_interpreter_runs_once(database):
    database.queue("stalls", lock_duration=0.1)
    message = database.enqueue("stalls", {"milliseconds": 400})

    worker = database.start("--queues=stalls", "--threads=1")

    database.wait_gone(message)
    worker.stop()
    assert "stopped after 1 attempt\n" in worker.output


def test_thread_that_holds_the_interpreter_keeps_its_expired_lease(database, shared_clock):
    database.queue("holds", lock_duration=60)
    message = database.enqueue_waiting("holds")
    worker = database.start("--queues=holds", "--threads=2")
    database.wait_started()

    shared_clock.advance(60)
    database.go_on()

    database.wait_gone(message)
    worker.stop()
    assert database.deliveries() == [1]
    assert "was taken from" not in worker.output

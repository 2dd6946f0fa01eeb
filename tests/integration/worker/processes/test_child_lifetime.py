"""The supervisor kills, replaces and accounts for its children at the right times."""
# ruff: noqa: F811, PLR0913 - fixtures of another module, and wide tables

import logging
from types import SimpleNamespace

import pytest

from django_mqlite.timing import monotonic_ms
from django_mqlite.worker import shutdown
from django_mqlite.worker.processes import protocol, supervisor
from django_mqlite.worker.processes.child import Child
from django_mqlite.worker.processes.child_process import EXIT_TIMEOUT
from django_mqlite.worker.processes.fork_server import UNKNOWN_CODE
from tests.support.operations import claim_one, row_of

from .test_process_pool import end, make_worker, orders, start, worker  # noqa: F401
from .test_supervisor import NO_PID

TOO_LATE = "it did not exit in time"
TIMED_OUT = "one of its attempts exceeded its timeout"


def close(worker):
    worker.pool.supervisor._is_closing = True


def start_with_timeout(worker):
    token = start(worker).claimed_token
    worker.report(0, protocol.Deadline(token, monotonic_ms() + 7_000, 7_000))


def disconnect(worker):
    worker.channels[0].close()
    worker.pool.supervisor._read(1)


def report_timeout(worker, *, overruns):
    worker.report(0, protocol.TimedOut(worker.pool.running[0].claimed_token, None, overruns))


EVENTS = {
    "start": start,
    "limited": start_with_timeout,
    "timeout": lambda worker: report_timeout(worker, overruns=False),
    "overrun": lambda worker: report_timeout(worker, overruns=True),
    "discard": lambda worker: worker.pool.end_lease(worker.pool.running[0], discarded=True),
    "release": lambda worker: worker.pool.end_lease(worker.pool.running[0], discarded=False),
    "end": lambda worker: (end(worker, worker.pool.running[0]), worker.wait(0)),
    "receivers": lambda worker: (
        end(worker, worker.pool.running[0], has_receivers=True),
        worker.wait(0),
    ),
    "shutdown": lambda worker: worker.shutdown.request(),
    "close": close,
    "disconnect": disconnect,
    "leave": lambda worker: worker.report(0, protocol.Leaving()),
    "retire": lambda worker: worker.report(0, protocol.Retiring(is_stuck=False)),
    "interruption": lambda worker: worker.report(0, protocol.PastGrace()),
    "stuck": lambda worker: worker.report(0, protocol.Retiring(is_stuck=True)),
    "unready": lambda worker: vars(worker.pool.supervisor.children[0]).update(is_ready=False),
    "kill": lambda worker: vars(worker.pool.supervisor.children[0]).update(killed=TOO_LATE),
}


def after(events, worker):
    """Return the first child after the events."""
    for name in events.split():
        EVENTS[name](worker)
    return worker.pool.supervisor.children[0]


@pytest.mark.parametrize(
    ("events", "seconds", "reason"),
    [
        ("", 30, "it does not respond"),
        ("unready", None, ""),
        ("start", None, ""),
        ("start release", None, ""),
        ("start discard", 5.5, "its work was discarded"),
        ("start start discard", 30, "its work was discarded"),
        ("limited", 12.5, TIMED_OUT),
        ("limited start timeout", 12.5, TIMED_OUT),
        ("limited overrun", 300, TIMED_OUT),
        ("limited limited overrun end", 12.5, TIMED_OUT),
        ("limited retire", 12.5, TIMED_OUT),
        ("limited stuck", 300, TIMED_OUT),
        ("start shutdown", 14, TOO_LATE),
        ("start close", 0, TOO_LATE),
        ("close", EXIT_TIMEOUT + 3, TOO_LATE),
        ("start receivers close", EXIT_TIMEOUT + 3, TOO_LATE),
        ("unready close", 2, TOO_LATE),
        ("leave", EXIT_TIMEOUT + 3, TOO_LATE),
        ("leave disconnect", 3, TOO_LATE),
        ("disconnect", 3, supervisor.DISCONNECTED),
    ],
)
def test_child_is_killed_at_its_limit(make_worker, monkeypatch, clock, events, seconds, reason):
    monkeypatch.setattr(Child, "kill", lambda child, reason: vars(child).update(killed=reason))
    worker = make_worker(threads=2, shutdown_timeout=10.75)
    child, started_at = after(events, worker), worker.now

    while worker.pool.supervisor.poll() and not child.killed and worker.now < started_at + 310:
        worker.now += 0.5
        clock.advance(0.5)

    assert (worker.now - started_at if child.killed else None, child.killed) == (seconds, reason)
    assert worker.pool.supervisor._reason_to_kill(child, worker.now + 0.25) == reason


@pytest.mark.parametrize("stall", [0.5, 50])
@pytest.mark.parametrize(("events", "seconds"), [("disconnect", 2), ("", 29)])
def test_stall_of_the_supervisor_postpones_a_kill(worker, monkeypatch, events, seconds, stall):
    kills = []
    monkeypatch.setattr(Child, "kill", lambda *_: kills.append(worker.now))
    worker.wait(7, responsive=[0])
    after(events, worker)
    worker.wait(2)

    worker.now += stall
    worker.wait(seconds)

    assert kills == [worker.now]


@pytest.mark.parametrize(
    ("events", "code", "level", "is_death", "attempts"),
    [
        ("leave", 0, "INFO", False, None),
        ("leave", UNKNOWN_CODE, "INFO", False, None),
        ("leave", 1, "ERROR", False, None),
        ("", 0, "ERROR", True, None),
        ("shutdown", 0, "INFO", False, None),
        ("start receivers shutdown", 0, "INFO", False, None),
        ("start receivers", -9, "ERROR", True, None),
        ("unready", 1, "ERROR", False, None),
        ("unready kill", -9, "INFO", False, None),
        ("start", -9, "ERROR", True, 1),
        ("limited", -9, "ERROR", True, 1),
        ("start", UNKNOWN_CODE, "ERROR", True, 1),
        ("start shutdown", -9, "INFO", True, 1),
        ("start shutdown", 0, "INFO", True, 1),
        ("start leave", 0, "INFO", False, 0),
        ("start kill", -9, "ERROR", False, 0),
    ],
)
def test_exit_is_judged_by_its_cause(
    worker, caplog, clock, events, code, level, is_death, attempts
):
    caplog.set_level("DEBUG", "django_mqlite.worker")
    parent, child, running = worker.pool.supervisor, after(events, worker), worker.pool.running

    child.process.exitcode = code
    worker.wakeups.clear()
    worker.wait(1)

    assert worker.wakeups
    logged = [r.levelname for r in caplog.records if r.message.startswith("worker process")]
    assert (logged, parent.has_crashes) == ([level], level == "ERROR")
    assert (f"with code {code}" in caplog.text) == (code != UNKNOWN_CODE)
    assert all(message.delivery.has_ended for message in running)
    death = (NO_PID, clock.ms, None if code == UNKNOWN_CODE else code, len(running))
    assert [(d.child_pid, d.at, d.exit_code, len(d.runs)) for d in parent.deaths] == [
        death
    ] * is_death
    assert [row_of(message)["delivery_count"] for message in running] == [attempts] * len(running)
    assert (child in parent.children, worker.pool.running) == (False, [])


def test_death_records_the_memory_and_kills_the_orphans(make_worker, monkeypatch):
    sizes, orphaned = iter([5, 7, 9]), []
    monkeypatch.setattr(supervisor, "resident_memory", lambda pid: pid == NO_PID and next(sizes))
    monkeypatch.setattr(Child, "kill_orphans", lambda child: orphaned.append(child.index))
    worker = make_worker(children=2, name="w7")
    parent, child = worker.pool.supervisor, after("start", worker)
    worker.wait(1)
    assert parent.memory == 9

    child.process.exitcode = -9
    worker.wait(1)

    assert [(death.worker, death.memory) for death in parent.deaths] == [("w7", 9)]
    assert (parent.memory, orphaned) == (7, [0])


@pytest.mark.parametrize(
    ("options", "events", "free"),
    [
        ({}, "retire", 1),
        ({}, "start retire", None),
        ({}, "start stuck", 1),
        ({"threads": 3}, "start retire", 2),
        ({"max_messages": 1}, "start end", 1),
        ({"burst": True}, "retire", None),
        ({"burst": True}, "stuck", 1),
        ({"burst": True}, "interruption retire", 1),
        ({"threads": 3}, "start interruption", 2),
        ({"burst": True, "in_main_thread": True}, "retire", 1),
        ({}, "shutdown", None),
        ({}, "close", None),
    ],
)
def test_replacement_gets_the_slots_that_are_left(make_worker, options, events, free):
    worker = make_worker(**options)
    worker.wakeups.clear()
    after(events, worker)

    worker.wait(2)

    assert bool(worker.wakeups) == (events != "close")
    ends = [type(order).__name__ for order in orders(worker, protocol.Stop | protocol.Exit)]
    assert ends == (["Stop", "Exit"] if events == "shutdown" else ["Exit"])
    assert [child.index for child in worker.pool.supervisor.children] == ([0, 0] if free else [0])
    assert worker.pool.is_spent == (not free and "start" not in events)
    if free:
        worker.report(1, protocol.Ready())
    assert worker.pool.free == (free or 0)


def test_children_learn_when_the_shutdown_was_requested(make_worker):
    worker = make_worker()
    after("shutdown", worker)

    worker.wait(1)

    assert orders(worker, protocol.Stop) == [protocol.Stop(worker.now - 1)]


def test_stuck_children_are_replaced_up_to_a_limit(make_worker):
    worker = make_worker(children=2)

    for index in range(8):
        worker.report(index, protocol.Retiring(is_stuck=True))
        worker.wait(1)

    assert [child.index for child in worker.pool.supervisor.children] == [0, 1] * 4


def test_child_goes_on_after_an_interruption_until_a_replacement_can_start(make_worker):
    worker = make_worker(threads=2)

    for index in range(2):
        worker.report(index, protocol.Ready())
        worker.report(index, protocol.PastGrace())
        worker.wait(1)

    assert [child.is_retiring for child in worker.pool.supervisor.children] == [True, False]
    after("leave", worker).process.exitcode = 0
    worker.wait(1)
    assert [child.is_retiring for child in worker.pool.supervisor.children] == [True, False]
    assert len(worker.channels) == 3


@pytest.mark.rule("14.3")
def test_interrupted_children_leave_room_to_replace_stuck_ones(make_worker):
    worker = make_worker(children=2, threads=8)

    for report in [protocol.PastGrace()] * 3 + [protocol.Retiring(is_stuck=True)] * 2:
        for index, child in enumerate(worker.pool.supervisor.children):
            if not child.is_retiring:
                worker.report(index, report)
        worker.wait(1)
        for index in range(len(worker.channels)):
            worker.report(index, protocol.Ready())

    assert worker.pool.free == 16


def test_replacement_gets_all_slots_once_the_interrupted_child_is_stuck(make_worker):
    worker = make_worker(threads=3)
    after("start start interruption", worker)
    worker.wait(1)
    worker.report(1, protocol.Ready())
    assert worker.pool.free == 1

    after("stuck", worker)

    assert worker.pool.free == 3


@pytest.mark.parametrize(("burst", "attempts"), [(False, 10), (True, 1)])
def test_worker_gives_up_if_no_child_can_start(make_worker, monkeypatch, burst, attempts):
    def fail(*_):
        starts.append(worker.now)
        raise OSError

    worker, starts = make_worker(burst=burst), []
    monkeypatch.setattr("django_mqlite.worker.processes.child._spawn", fail)
    after("leave", worker).process.exitcode = 0

    while not worker.pool.is_spent and len(starts) < 20:
        worker.wait(1)

    assert len(starts) == attempts
    assert set(starts) <= set(worker.wakeups)
    assert (worker.pool.supervisor.has_crashes, worker.shutdown.failed) == (burst, not burst)


def test_worker_with_a_blocked_loop_exits_after_its_timeout(make_worker):
    worker, exits = make_worker(shutdown_timeout=11), []
    worker.shutdown.exit_now = exits.append
    worker.shutdown.request()

    worker.wait(int(11 + 3 + EXIT_TIMEOUT) + 1, responsive=[0])

    assert exits == [1]
    assert 3 < worker.pool.save_timeout < 3 + EXIT_TIMEOUT  # the loop sees the kills, and then ends


def test_failure_of_the_supervisor_kills_every_child_and_exits(make_worker, monkeypatch):
    parent, steps = make_worker(children=2).pool.supervisor, []
    monkeypatch.setattr(Child, "kill", lambda child, _: steps.append(f"kill {child.index}"))
    monkeypatch.setattr(shutdown, "os", SimpleNamespace(_exit=steps.append))
    monkeypatch.setattr(shutdown, "call_briefly", lambda *_: None)
    monkeypatch.setattr(parent, "poll", lambda: 1 / 0)

    with monkeypatch.context() as patch:
        patch.setattr(parent._thread, "start", parent._run)
        parent.start()

    assert steps == ["kill 0", "kill 1", 1]


@pytest.mark.parametrize("event", ["retire", "disconnect", "shutdown"])
def test_event_brings_the_next_check_forward(worker, monkeypatch, event):
    parent = worker.pool.supervisor
    with monkeypatch.context() as patch:
        patch.setattr(parent._thread, "start", list)
        parent.start()
    parent._check_at, parent._start_at = worker.now + 0.2, worker.now - 0.5

    after(event, worker)
    parent._read(1 if event != "disconnect" else 0)

    assert (parent._check_at <= worker.now, parent._selector.select(0)) == (True, [])
    assert (parent.poll(), worker.pool.free) == (0.005 if event == "disconnect" else 0.2, 0)


def test_successful_start_resets_the_delay(worker):
    def fail_to_start():
        after("unready", worker).process.exitcode = 1
        worker.wait(1)
        since = worker.now
        while not worker.pool.supervisor.children:
            worker.wait(1)
        return worker.now - since

    assert [fail_to_start(), fail_to_start()] == [1, 2]

    worker.report(-1, protocol.Ready())

    assert fail_to_start() == 1


@pytest.mark.parametrize("embedded", [False, True])
def test_children_are_spawned_after_the_fork_server_dies(make_worker, embedded):
    worker = make_worker(embedded=embedded)
    worker.pool.supervisor._forks = SimpleNamespace(is_alive=False)

    after("retire", worker)
    worker.wait(1)

    assert (len(worker.channels), worker.shutdown.failed) == (1 if embedded else 2, embedded)


@pytest.mark.parametrize(("has_other_work", "killed_after"), [(False, 10), (True, 20)])
def test_frozen_child_has_the_longest_lease_of_its_work(
    make_worker, monkeypatch, has_other_work, killed_after
):
    worker, kills = make_worker(threads=2), []
    monkeypatch.setattr(Child, "kill", lambda *_: kills.append(worker.now))
    monkeypatch.setattr(Child, "is_stopped", True)
    for seconds in (20, 10):
        after("end" if worker.pool.running and not has_other_work else "", worker)
        worker.pool.start(message := claim_one("jobs", lock_duration=seconds))
        worker.report(0, protocol.Started(message.claimed_token))

    worker.wait(killed_after)

    assert kills == [worker.now]


@pytest.mark.parametrize(
    ("events", "level"), [("start end", logging.DEBUG), ("retire", logging.INFO)]
)
def test_only_a_routine_replacement_is_logged_quietly(make_worker, caplog, events, level):
    worker = make_worker(max_messages=1)
    caplog.set_level("DEBUG", "django_mqlite.worker")

    after(f"{events} leave", worker).process.exitcode = 0
    worker.wait(1)

    (setup,) = worker.channels[1].receive()
    assert (caplog.records[-1].levelno, setup.start_log_level) == (level, level)


def test_failed_starts_end_the_worker_only_after_its_work(make_worker, monkeypatch):
    worker = make_worker(children=2)
    parent = worker.pool.supervisor
    after("start", worker)
    parent._failures = 11
    worker.wait(1, responsive=[0, 1])
    assert not worker.shutdown.requested

    after("end", worker)
    worker.wait(1)

    assert worker.shutdown.failed


def test_delay_is_reset_only_when_all_children_are_ready(make_worker):
    worker = make_worker(children=3)
    parent, failures = worker.pool.supervisor, []
    parent._failures = 4
    for child in parent.children[:2]:
        child.is_ready = False

    for index in (0, 1):
        worker.report(index, protocol.Ready())
        failures.append(parent._failures)

    assert failures == [4, 0]


@pytest.mark.parametrize(("events", "indexes"), [("", [0]), ("shutdown", [0, 1])])
def test_burst_drops_only_the_child_that_failed_to_start(make_worker, events, indexes):
    worker = make_worker(children=2, burst=True)
    parent = worker.pool.supervisor
    after(events, worker)
    parent.children[1].is_ready, parent.children[1].process.exitcode = False, 1

    worker.wait(1)

    assert (sorted(parent._indexes), parent.has_crashes) == (indexes, not events)


def test_supervisor_sleeps_until_its_next_check_and_closes_its_sockets(worker, monkeypatch):
    def read(seconds):
        waits.append(seconds)
        worker.now += min(seconds, 0.125) if seconds > 0 else 0
        if len(waits) == 4:
            parent.children.pop().close()
            close(worker)

    parent, waits, checks = worker.pool.supervisor, [], []
    parent._check_at = worker.now + 0.25
    monkeypatch.setattr(parent, "_read", read)
    monkeypatch.setattr(parent, "poll", lambda: checks.append(len(waits)) or 0.25)
    monkeypatch.setattr(parent._thread, "join", parent._run)

    parent.close()

    assert (waits, checks) == ([0.25, 0.125, 0.25, 0.125], [2, 4])
    assert (parent._wakeup.fileno(), parent._waker.fileno()) == (-1, -1)

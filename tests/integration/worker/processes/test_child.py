"""The main process knows a child's slots and pace, and kills it with its subprocesses."""
# ruff: noqa: F811 - fixtures of another module

import os
from types import SimpleNamespace
from unittest.mock import Mock, call

import psutil
import pytest

from django_mqlite.worker.processes import child as module
from django_mqlite.worker.processes import protocol
from django_mqlite.worker.processes.child import Child

from .test_process_pool import end, make_worker, start, worker  # noqa: F401
from .test_supervisor import NO_PID

kill_orphans = Child.kill_orphans  # the fixture replaces it


@pytest.fixture
def system(monkeypatch):
    """A stand-in for the system's processes, in which each has one descendant."""
    system = Mock()
    monkeypatch.setattr(module, "kill", system.kill)
    monkeypatch.setattr(module, "children_of", lambda pid: [f"child of {pid}"])
    monkeypatch.setattr(module, "marked_by", lambda mark: [mark])
    monkeypatch.setattr(module, "with_descendants", lambda roots: [*roots, "descendant"])
    return system


def test_each_child_gets_its_index_and_a_mark_of_its_own(make_worker):
    worker = make_worker(children=2, name="w7")

    first, second = (channel.receive()[0] for channel in worker.channels)

    assert (first.child_index, second.child_index, first.options.name) == (0, 1, "w7")
    assert first.mark != second.mark
    assert first.mark.startswith("w7")


@pytest.mark.parametrize(
    ("has_started", "seconds", "is_responsive"),
    [(False, 0.125, True), (False, 0.25, False), (True, 1.5, True), (True, 1.625, False)],
)
def test_child_is_unresponsive_after_a_late_report(worker, has_started, seconds, is_responsive):
    start(worker) if has_started else worker.claim()

    worker.now += seconds

    assert worker.pool.supervisor.children[0].is_responsive == is_responsive


@pytest.mark.parametrize("status", [psutil.STATUS_STOPPED, psutil.STATUS_SLEEPING])
def test_child_is_stopped_only_in_that_status(worker, monkeypatch, status):
    processes = {NO_PID: SimpleNamespace(status=lambda: status)}
    monkeypatch.setattr(psutil, "Process", processes.get)

    assert worker.pool.supervisor.children[0].is_stopped == (status == psutil.STATUS_STOPPED)


@pytest.mark.parametrize(("running", "children"), [(1, 2), (2, 1)])
def test_retiring_child_is_replaced_once_it_has_a_free_slot(make_worker, running, children):
    worker = make_worker(threads=2)
    for _ in range(running):
        start(worker)

    worker.report(0, protocol.Retiring(is_stuck=False))
    worker.wait(1)

    assert len(worker.pool.supervisor.children) == children


def test_child_is_not_spent_before_its_last_message_starts(make_worker):
    worker = make_worker(threads=2, max_messages=2)
    (child,), tokens = worker.pool.supervisor.children, [worker.claim().claimed_token for _ in "ab"]
    retiring = []

    for token in tokens:
        worker.report(0, protocol.Started(token))
        retiring.append(child.is_retiring)

    assert retiring == [False, True]


@pytest.mark.parametrize(("is_ready", "level"), [(True, "ERROR"), (False, "INFO")])
def test_kill_includes_subprocesses_and_keeps_its_reason(worker, system, caplog, is_ready, level):
    caplog.set_level("INFO", "django_mqlite.worker")
    (child,) = worker.pool.supervisor.children
    child.is_ready, child.process.kill = is_ready, system.kill_child

    child.kill("it hangs")
    child.kill("another reason")

    assert (
        system.mock_calls
        == [call.kill_child(), call.kill([f"child of {NO_PID}", "descendant"])] * 2
    )
    assert [(r.levelname, r.exc_info) for r in caplog.records] == [(level, None)]
    assert child.killed == "it hangs"


def test_orphans_are_the_live_forks_and_the_marked_processes(worker, system):
    (child,), (setup,) = worker.pool.supervisor.children, worker.channels[0].receive()
    child._forks = [SimpleNamespace(is_running=lambda: False)]
    worker.fork_pids[0].sendall(b"".join(map(protocol.NUMBER.pack, [NO_PID, os.getpid()])))

    worker.wait(1)
    kill_orphans(child)

    assert system.mock_calls == [call.kill([psutil.Process(), "descendant", setup.mark])]


def test_removed_child_leaves_nothing_open(worker):
    (child,) = worker.pool.supervisor.children
    child.process.exitcode, child.process.close = 1, Mock()

    worker.wait(1)

    assert (child.channel.fileno(), child._fork_pids.fileno()) == (-1, -1)
    assert child.process.close.call_count == 1

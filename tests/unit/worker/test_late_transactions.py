"""The transactions that outlast the shutdown timeout are rolled back, and their handlers halted."""

from types import SimpleNamespace

import pytest

from django_mqlite.models import Message
from django_mqlite.worker.running import interrupts
from django_mqlite.worker.running import late_transactions as module
from django_mqlite.worker.running.interrupts import Interruption
from django_mqlite.worker.shutdown import Shutdown
from tests.support.waiting import wait_until


class Connection:
    def __init__(self, *, in_atomic_block=True):
        self.in_atomic_block, self.run_on_commit = in_atomic_block, ["a hook of the project"]


@pytest.fixture
def scene(monkeypatch):
    """Two running handlers, each with two threads in a transaction; the second is saving."""
    scene = SimpleNamespace(now=500.0, pauses=[], aborted=[], checks=[], left=1)
    scene.connections = {thread: Connection() for thread in (1, 2, 3, 4)}
    working, saving = running = [Message(id=1), Message(id=2)]
    working.delivery.code.thread, working.delivery.code.sync_thread = 1, 2
    saving.delivery.code.thread, saving.delivery.code.sync_thread = 3, 4
    saving.delivery.own_queries = 1
    scene.pool = SimpleNamespace(is_busy=True, running=running)
    time = SimpleNamespace(monotonic=lambda: scene.now, sleep=scene.pauses.append)
    monkeypatch.setattr(module, "time", time)
    monkeypatch.setattr(interrupts, "time", time)
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.001)
    monkeypatch.setattr(module, "context_connections", [])
    monkeypatch.setattr(module, "abort_transaction", scene.aborted.append)
    monkeypatch.setattr(module, "open_transactions", lambda thread: [scene.connections[thread]])
    return scene


@pytest.mark.parametrize("left", [0, -0.5])
def test_transactions_are_rolled_back_once_at_the_timeout(scene, left):
    def seconds_left(timeout):
        scene.checks.append(timeout)
        return scene.left

    def wait_for_checks():
        scene.checks.clear()
        wait_until(lambda: len(scene.checks) > 2, "further checks")

    shutdown, in_thread = Shutdown(), Connection()
    shutdown.seconds_left = seconds_left
    module.context_connections.append(Connection())  # of an earlier drain()
    with module.ending_late_transactions(scene.pool, shutdown, 7):
        module.context_connections += [Connection(in_atomic_block=False), in_thread]
        shutdown.request()
        wait_for_checks()
        assert scene.aborted == []

        scene.left = left
        wait_for_checks()
        wait_until(lambda: len(scene.aborted) >= 3, "the rollbacks")

    expected = [scene.connections[1], scene.connections[2], in_thread]
    assert (sorted(scene.aborted, key=id), set(scene.checks)) == (sorted(expected, key=id), {7})


@pytest.mark.parametrize(("seconds", "pause"), [(4, 6), (11, 0)])
@pytest.mark.parametrize("step", ["query", "later query", "commit", "rollback", "hook"])
def test_handler_pauses_after_its_block_and_never_goes_on(scene, step, seconds, pause):
    module._halt_at_end_of_block(connection := Connection())
    connection.in_atomic_block = step != "later query"
    scene.now += seconds
    steps = vars(connection) | {"hook": connection.run_on_commit[0][1]}

    with pytest.raises(Interruption):
        steps["cursor" if "query" in step else step]()

    assert scene.pauses == ([] if step == "query" else [pause])


@pytest.mark.parametrize(("timeout", "may_begin"), [(0, False), (3_600, True)])
def test_no_handler_begins_between_the_timeout_and_the_next_check(
    scene, monkeypatch, timeout, may_begin
):
    """Another child may roll back first, and so pass the write lock to a task of this one."""
    monkeypatch.setattr(module, "CHECK_INTERVAL", 3_600)
    shutdown, delivery = Shutdown(), scene.pool.running[0].delivery

    with module.ending_late_transactions(scene.pool, shutdown, timeout):
        shutdown.request()

        assert delivery.begin() == may_begin
        assert delivery.withdraw() != may_begin

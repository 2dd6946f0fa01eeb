"""Each step after the shutdown timeout comes at its time, and spares a handler that is saving."""

from types import SimpleNamespace

import pytest
from django.db.backends.base.base import BaseDatabaseWrapper

from django_mqlite.models import Message
from django_mqlite.worker.options import SHUTDOWN_TIMEOUT
from django_mqlite.worker.processes.supervisor import KILL_AFTER
from django_mqlite.worker.running import late_transactions
from django_mqlite.worker.running import shutdown_timeout as module
from django_mqlite.worker.running.interrupts import Interruption
from django_mqlite.worker.running.thread_pool import ThreadPool
from django_mqlite.worker.shutdown import Shutdown
from tests.support.waiting import wait_until


class Connection:
    def __init__(self, name, *, in_atomic_block=True):
        self.name, self.in_atomic_block = name, in_atomic_block


@pytest.fixture
def scene(monkeypatch):
    """A running function, whose two threads are in a transaction."""

    def interrupt(delivery):
        if delivery.code.request_interruption(Interruption, is_final=True):
            scene.steps.append("interrupt")

    def in_this_thread(target, args, daemon):
        return SimpleNamespace(start=lambda: target(*args))

    message = Message(id=1)
    scene = SimpleNamespace(steps=[], delivery=message.delivery)
    scene.connections = {1: Connection("own"), 2: Connection("sync")}
    scene.delivery.code.thread, scene.delivery.code.sync_thread = 1, 2
    scene.pool = SimpleNamespace(is_busy=False, running=[message], cleanup_timeout=2)
    monkeypatch.setattr(module, "interrupt", interrupt)
    monkeypatch.setattr(module, "context_connections", [])
    monkeypatch.setattr(
        module, "connections_of", lambda *ids: [scene.connections[id] for id in ids if id]
    )
    monkeypatch.setattr(late_transactions, "Thread", in_this_thread)
    monkeypatch.setattr(
        late_transactions, "abort_transaction", lambda c: scene.steps.append(c.name)
    )
    return scene


def steps_by_time(scene, after_timeout=lambda: None):
    late, steps = module.LateHandlers(scene.pool), {}
    for tenths in range(30):
        late.poll(tenths / 10)
        after_timeout()
        if scene.steps:
            steps[tenths / 10], scene.steps[:] = " ".join(scene.steps), []
    return steps


@pytest.mark.parametrize(
    ("trait", "steps"),
    [
        ("plain", {0.1: "interrupt", 0.5: "own sync"}),
        ("reads should_stop", {0.5: "own sync", 1: "interrupt"}),
        ("cleans up", {0.1: "interrupt", 0.5: "sync", 2: "own"}),
        ("coroutine", {0.1: "Interrupted", 0.5: "sync to_thread"}),
        ("has returned", {2: "own sync"}),
        ("is saving", {}),
    ],
)
def test_each_step_is_taken_once_and_at_its_time(scene, trait, steps):
    delivery = scene.delivery
    delivery.start(None)
    delivery.begin()
    if trait == "cleans up":
        late_transactions._transaction_of(scene.connections[1]).is_cleanup = True
    elif trait == "coroutine":
        delivery.code.thread = None
        delivery.code.cancel_with(lambda error: scene.steps.append(type(error).__name__))
        module.context_connections += [
            Connection("", in_atomic_block=False),
            Connection("to_thread"),
        ]
    elif trait in ("has returned", "is saving"):
        delivery.finish()
        delivery.own_queries = int(trait == "is saving")

    taken = steps_by_time(scene, lambda: trait == "reads should_stop" and delivery.reveal_loss())

    assert (taken, delivery.is_interrupted) == (steps, trait != "is saving")


def test_should_stop_disturbs_only_code_that_reads_it(scene):
    delivery = scene.delivery
    delivery.start(None)
    delivery.begin()
    assert not delivery.reveal_loss()

    module.LateHandlers(scene.pool).poll(0)

    assert not any([delivery.code.is_disturbed, delivery.is_interrupted, delivery.claim.is_lost])
    assert delivery.reveal_loss()
    assert (delivery.code.is_disturbed, delivery.is_interrupted) == (True, True)


@pytest.mark.parametrize(("ms_before", "is_timeout"), [(900, False), (1_100, True)])
def test_timeout_counts_only_if_it_has_expired_before(scene, ms_before, is_timeout):
    delivery, now = scene.delivery, [0]
    delivery.timer.use_clock(lambda: now[0])
    delivery.start(1_000)
    delivery.begin()
    now[0] = ms_before

    assert "interrupt" in steps_by_time(scene, lambda: now.__setitem__(0, 5_000)).values()

    assert (delivery.timer.is_overdue, delivery.is_interrupted) == (is_timeout, not is_timeout)


@pytest.mark.parametrize("left", [0, -0.5])
def test_nothing_is_stopped_or_patched_before_the_timeout(scene, monkeypatch, left):
    def seconds_left(timeout):
        checks.append(timeout)
        return lefts[-1]

    checks, lefts, shutdown, commit = [], [1], Shutdown(), BaseDatabaseWrapper.commit
    shutdown.seconds_left = seconds_left
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.001)
    scene.delivery.begin()
    module.context_connections.append(Connection("of an earlier drain()"))

    with module.stopping_late_handlers(scene.pool, shutdown, 7):
        shutdown.request()
        wait_until(lambda: len(checks) > 2, "some checks")
        assert (scene.delivery.reveal_loss(), BaseDatabaseWrapper.commit) == (False, commit)
        lefts.append(left)
        wait_until(scene.delivery.reveal_loss, "should_stop")

    assert (scene.steps, set(checks), BaseDatabaseWrapper.commit) == ([], {7}, commit)


@pytest.mark.parametrize(("timeout", "may_begin"), [(0, False), (3_600, True)])
def test_no_handler_begins_between_the_timeout_and_the_next_check(
    scene, monkeypatch, timeout, may_begin
):
    """Another child may roll back first, and so pass the write lock to a task of this one."""
    monkeypatch.setattr(module.LateHandlers, "poll", lambda *_: None)
    shutdown = Shutdown()

    with module.stopping_late_handlers(scene.pool, shutdown, timeout):
        shutdown.request()

        assert scene.delivery.begin() == may_begin
        assert scene.delivery.withdraw() != may_begin


def test_default_worker_has_stopped_before_a_platform_kills_it():
    assert ThreadPool.cleanup_timeout + ThreadPool.save_timeout < KILL_AFTER
    assert SHUTDOWN_TIMEOUT + KILL_AFTER + 1 < 30

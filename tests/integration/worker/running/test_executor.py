"""One message, one handler: the result, what is committed, and what is left behind.

Atomic handlers are in tests/conformance/delivery/test_3_atomic_handler.py, and transactions that a
handler leaves open are in surroundings/test_context.py.
"""

import asyncio
import logging
import sqlite3
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from queue import SimpleQueue
from subprocess import CalledProcessError
from threading import Event, current_thread, get_ident
from types import SimpleNamespace
from unittest import mock

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, connections, transaction

from django_mqlite import LockLost, Reject
from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.worker.running import coroutines, timeouts
from django_mqlite.worker.running import executor as executor_module
from django_mqlite.worker.running.executor import Executor
from django_mqlite.worker.running.interrupts import Interruption
from django_mqlite.worker.shutdown import Shutdown
from django_mqlite.worker.surroundings import cleanup
from django_mqlite.worker.surroundings.activity import Activity
from django_mqlite.worker.surroundings.sync_threads import DeliveryContexts
from tests.support import attempts
from tests.support.attempts import run_attempt
from tests.support.operations import claim_as_worker, enqueue_and_claim, reap, state_of
from tests.support.steps import HANDLER_FLAVOURS, function_of, plain_task
from tests.support.transactions import another_connection
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.django_db(transaction=True)

each_flavour = pytest.mark.parametrize("flavour", [*HANDLER_FLAVOURS, "atomic coroutine"])


@pytest.fixture
def message(queue):
    return enqueue_and_claim(queue, {"order": 1})


def run(act, message, flavour="plain"):
    """Run a handler of the flavour; an atomic one may be a coroutine."""
    function = function_of("async" if flavour == "atomic coroutine" else flavour, act)
    handler = Handler(queue=message.queue, function=function, atomic="atomic" in flavour)
    return run_attempt(message, {message.queue: handler})


def run_as_pool(handler, message, **options):
    return attempts.run_as_pool(message, {"jobs": handler}, **options)


def work(message):
    Group.objects.create(name="effect")


def was_done() -> bool:
    return Group.objects.filter(name="effect").exists()


# The result


@each_flavour
def test_handler_that_returns_is_settled_with_its_transaction_or_later(message, flavour):
    result = run(work, message, flavour)

    assert (result.error, result.settled) == (None, "atomic" in flavour)
    assert was_done()
    assert state_of(message) == ("gone" if "atomic" in flavour else "locked")


@pytest.mark.parametrize(
    "error", [ValueError(), Reject("Broken"), SystemExit(3), KeyboardInterrupt()], ids=repr
)
@each_flavour
def test_error_of_a_handler_is_returned_and_an_atomic_one_rolled_back(message, error, flavour):
    async def fail_async(message):
        raise error

    def work_and_fail(message):
        work(message)
        raise error

    # asgiref does not return these errors from a thread.
    leaves = not isinstance(error, Exception)
    act = fail_async if leaves and flavour not in ("plain", "atomic") else work_and_fail

    result = run(act, message, flavour)

    assert type(result.error) is type(error)
    assert not result.settled
    assert was_done() == (act is work_and_fail and "atomic" not in flavour)
    assert state_of(message) == "locked"


@pytest.mark.parametrize(
    ("settle", "state"),
    [
        (lambda message: message.complete(), "gone"),
        (lambda message: message.abandon(), "scheduled"),
        (lambda message: message.reject("Broken"), "dead_lettered"),
    ],
    ids=["complete", "abandon", "reject"],
)
@each_flavour
def test_handler_may_settle_its_message_itself(message, settle, state, flavour):
    result = run(settle, message, flavour)

    assert (result.error, result.settled) == (None, True)
    assert state_of(message) == state


@each_flavour
def test_error_after_the_settle_is_returned_with_what_stays_settled(message, flavour):
    def complete_and_fail(message):
        work(message)
        message.complete()
        raise ValueError

    result = run(complete_and_fail, message, flavour)

    assert isinstance(result.error, ValueError)
    assert result.settled == was_done() == ("atomic" not in flavour)
    assert state_of(message) == ("locked" if "atomic" in flavour else "gone")


# Atomic handlers


@pytest.mark.sqlite_only("transactions of PostgreSQL have no modes")
def test_atomic_handler_starts_with_the_write_lock_in_every_mode(message, monkeypatch):
    connection.ensure_connection()
    monkeypatch.setattr(connections["default"], "transaction_mode", "DEFERRED")

    def begin(message):
        with (
            another_connection() as other,
            pytest.raises(sqlite3.OperationalError, match="locked"),
        ):
            other.execute("BEGIN IMMEDIATE")
        work(message)

    result = run(begin, message, "atomic")

    assert result.error is None
    assert was_done()
    assert connection.transaction_mode == "DEFERRED"


# Connections


def swallow_an_error(message):
    with pytest.raises(OperationalError), connection.cursor() as cursor:
        cursor.execute("SELECT nothing FROM nowhere")


@pytest.mark.parametrize(("act", "is_kept"), [(work, True), (swallow_an_error, False)])
def test_connection_without_errors_is_kept_for_the_next_message(message, act, is_kept):
    connection.ensure_connection()
    opened = connection.connection

    run(act, message)

    assert (connection.connection is opened) == is_kept


class Connections(dict):
    def all(self, initialized_only):
        return list(self.values())


def fail():
    raise ValueError


@pytest.mark.parametrize("fails", [False, True])
def test_connection_to_another_vendor_follows_djangos_rule(message, monkeypatch, caplog, fails):
    closed = []
    other = SimpleNamespace(
        alias="other",
        vendor="mysql",
        queries_log=[],
        in_atomic_block=False,
        close_if_unusable_or_obsolete=fail if fails else lambda: closed.append(True),
    )
    by_alias = Connections(other=other)
    monkeypatch.setattr(cleanup, "connections", by_alias)

    result = run(work, message)

    assert result.error is None
    assert (closed, list(by_alias)) == (([], []) if fails else ([True], ["other"]))
    assert [record.levelno for record in caplog.records] == [logging.ERROR] * fails


def test_query_log_of_a_message_does_not_reach_the_next(message):
    query = {"sql": "SELECT 1", "time": "0"}
    lengths = []

    run(lambda message: connection.queries_log.append(query), message)
    run(lambda message: lengths.append(len(connection.queries_log)), message)

    assert lengths == [0]


def test_discard_after_a_rolled_back_settle_leaves_the_delivery_unsettled(queue):
    """The worker ends the cancellation lease of a discarded call when its settle fails."""
    message = enqueue_and_claim(queue)
    with suppress(RuntimeError), transaction.atomic():
        message.complete()
        raise RuntimeError
    assert Message.objects.discard(message.pk)

    cleanup.sync_state_from_database(message)

    assert message.state == "locked"


@pytest.mark.parametrize("flavour", ["plain", "async"])
@pytest.mark.parametrize(
    ("frozen_for", "is_released", "lease_left"),
    [(29, False, [1]), (30, False, [30]), (30, True, [])],
)
def test_lease_is_confirmed_after_a_freeze(
    transactional_db, queue, clock, flavour, frozen_for, is_released, lease_left
):
    Message.objects.enqueue("jobs", None)
    (message,), seen = claim_as_worker(queue), []
    function = function_of(
        flavour, lambda m: seen.append(m.locked_until.timestamp() - clock.ms / 1_000)
    )
    clock.advance(frozen_for)
    if is_released:
        reap()

    result = run_as_pool(Handler(queue="jobs", function=function), message)

    assert (seen, isinstance(result.error, LockLost)) == (lease_left, is_released)


@pytest.mark.parametrize(
    ("seconds", "events", "error", "ends_calls"),
    [
        (1, "", None, False),
        (1, "lost", None, True),
        (3, "", None, False),
        (3, "cancelled", None, True),
        (3, "cancelled and lost", TimeoutError, True),
    ],
)
def test_coroutine_may_finish_in_its_grace_period(
    message, clock, seconds, events, error, ends_calls
):
    async def function(message):
        clock.advance(seconds)
        if "lost" in events:
            message.delivery.claim.lose()
        if "cancelled" in events:
            asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)

    handler = Handler(queue="jobs", function=function, timeout_ms=2_000)

    with mock.patch.object(Activity, "end") as end:
        result = run_as_pool(handler, message)

    assert (result.error and type(result.error), end.called) == (error, ends_calls)


@pytest.mark.parametrize(
    ("seconds", "is_stopped", "kills"),
    [(1, False, False), (3, False, False), (1, True, True), (3, True, True)],
)
def test_subprocesses_end_with_a_stopped_handler(message, clock, seconds, is_stopped, kills):
    def function(message):
        clock.advance(seconds)
        message.delivery.code.is_stop_requested = is_stopped

    handler = Handler(queue="jobs", function=function, timeout_ms=2_000)

    with mock.patch.object(Activity, "kill_processes") as kill:
        run_attempt(message, {"jobs": handler})

    assert kill.called == kills


@pytest.mark.parametrize("flavour", ["plain", "async"])
@pytest.mark.parametrize(("code", "is_excused"), [(143, True), (1, False)])
def test_failure_is_excused_if_the_shutdown_ended_a_subprocess(message, flavour, code, is_excused):
    def convert(message):
        raise CalledProcessError(code, "convert")

    handler, shutdown = Handler(queue="jobs", function=function_of(flavour, convert)), Shutdown()
    shutdown.request()

    run_as_pool(handler, message, contexts=DeliveryContexts(shutdown=shutdown))

    assert message.delivery.ending.is_caused_by_shutdown == is_excused


@pytest.mark.parametrize("flavour", ["plain", "async"])
@pytest.mark.parametrize("is_met", [False, True])
def test_handler_runs_only_if_its_precondition_is_met(message, flavour, is_met):
    handler = Handler(
        queue="jobs", function=function_of(flavour, work), precondition=lambda: is_met
    )

    assert (run_as_pool(handler, message).error, was_done()) == (None, is_met)


def test_timeout_ends_with_the_handler(message, clock):
    run_as_pool(
        Handler(queue="jobs", function=lambda _: clock.advance(3), timeout_ms=5_000), message
    )
    clock.advance(3)

    assert not message.delivery.timer.is_overdue


@pytest.mark.parametrize(("of_task", "expected"), [(None, 5_000), (7, 7_000)])
def test_import_of_a_task_has_a_timeout(queue, monkeypatch, of_task, expected):
    def slow_import(message, handlers):
        limits.append(message.delivery.timer.timeout_ms)
        return handler

    handler, limits = Handler(queue="jobs", function=print, timeout_ms=5_000), []
    monkeypatch.setattr("django_mqlite.worker.running.executor.handler_of", slow_import)
    plain_task.using(queue_name="jobs", timeout=of_task).enqueue()
    (message,) = claim_as_worker(queue)

    Executor(handlers={"jobs": handler}, using="default").plan_of(message)

    assert (limits, message.delivery.is_interruptible) == ([expected], False)


def test_transaction_that_a_receiver_leaves_open_is_rolled_back():
    def receive():
        transaction.atomic().__enter__()
        work(None)

    Executor(handlers={}, using="default").send_signals(receive)

    assert (connection.in_atomic_block, was_done()) == (False, False)


@pytest.mark.parametrize("flavour", ["plain", "async"])
@pytest.mark.parametrize("error", [None, KeyError()], ids=["success", "failure"])
def test_surroundings_learn_how_a_delivery_ended(message, monkeypatch, flavour, error):
    steps = mock.Mock()
    monkeypatch.setattr(executor_module, "delivery_span", lambda _: nullcontext(steps.end_span))
    monkeypatch.setattr(executor_module, "mutable_values", lambda: "the scopes")
    monkeypatch.setattr(DeliveryContexts, "leave", steps.leave)
    function = function_of(flavour, mock.Mock(side_effect=error, return_value=None))

    result = run_as_pool(Handler(queue="jobs", function=function), message)

    assert steps.mock_calls == [mock.call.end_span(error), mock.call.leave(has_failed=bool(error))]
    assert result.settlement().context == ("the scopes" if error else None)


@pytest.mark.parametrize(
    ("timeout_ms", "options", "has_activity"),
    [(None, {}, False), (9_000, {}, True), (None, {"in_main_thread": True}, True)],
)
def test_handler_can_be_stopped_only_if_that_may_be_needed(
    message, timeout_ms, options, has_activity
):
    def function(message):
        seen.append((message.delivery.code.thread, message.delivery.code.activity is not None))

    seen = []

    run_as_pool(Handler(queue="jobs", function=function, timeout_ms=timeout_ms), message, **options)

    assert seen == [(get_ident(), has_activity)]


@pytest.mark.parametrize(
    ("seconds", "raised", "reported"),
    [(3, Interruption, TimeoutError), (1, Interruption, Interruption), (3, KeyError, KeyError)],
)
def test_only_the_interruption_of_an_overdue_call_is_a_timeout(
    message, clock, seconds, raised, reported
):
    def precondition():
        clock.advance(seconds)
        raise raised

    handler = Handler(queue="jobs", function=print, precondition=precondition, timeout_ms=2_000)

    with mock.patch.object(Activity, "call", lambda _, function, *args: function(*args)):
        result = run_as_pool(handler, message)

    assert (type(result.error), message.delivery.is_interruptible) == (reported, False)


def test_failing_hook_neither_repeats_nor_times_an_atomic_handler(message):
    def hook():
        seen.append((message.delivery.is_settled, message.delivery.own_queries))
        raise KeyError

    seen = []

    result = run(lambda _: transaction.on_commit(hook), message, "atomic")

    assert (seen, type(result.error), message.state) == ([(True, 0)], KeyError, "completed")


def test_cancelled_delivery_still_waits_for_its_thread():
    async def wait():
        waiting = asyncio.create_task(coroutines.wait_for_thread(future := Future()))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.sleep(0)
        future.set_result("the result")
        return await waiting

    assert asyncio.run(wait()) == "the result"


@pytest.mark.parametrize("caller", ["handler", "receiver"])
def test_old_connections_are_closed_before_the_code_runs(message, monkeypatch, caller):
    steps = []
    monkeypatch.setattr(executor_module, "close_old_connections", lambda: steps.append("close"))

    if caller == "handler":
        run(lambda _: steps.append("code"), message)
    else:
        Executor(handlers={}, using="default").send_signals(lambda: steps.append("code"))

    assert steps == ["close", "code"]


def test_hanging_retry_policy_delays_neither_the_failure_nor_the_exit(message, monkeypatch):
    def hang(message, handlers):
        threads.put(current_thread())
        may_go_on.wait(PATIENCE)
        return Handler(queue="jobs", function=print)

    threads, may_go_on = SimpleQueue(), Event()
    monkeypatch.setattr(timeouts, "handler_of", hang)
    monkeypatch.setattr(timeouts, "POLICY_TIMEOUT", 0)
    message.delivery.start(1_000)

    result, thread = timeouts.timed_out(message, {}), threads.get(timeout=PATIENCE)

    assert (type(result.error), thread.is_alive(), thread.daemon) == (TimeoutError, True, True)
    may_go_on.set()
    thread.join()

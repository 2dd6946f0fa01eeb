"""The commit of a run: failures, races on PostgreSQL, and the code that runs inside it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Barrier
from types import SimpleNamespace

import pytest
from celery import chord, exceptions, signals
from django.db import OperationalError, connection, connections, transaction
from kombu.utils import json as kombu_json

from django_mqlite.celery import runs
from django_mqlite.celery.models import Record
from django_mqlite.celery.results.sweep import RETRY_MS, sweep
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue.delivery import under_lease
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.testing import drain
from tests.support.attempts import run_attempt
from tests.support.operations import claim_as_worker, outage
from tests.support.transactions import another_connection, lock_tables
from tests.support.waiting import PATIENCE

commits = pytest.mark.django_db(transaction=True)
on_postgresql = pytest.mark.postgresql_only("needs a server")


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr(under_lease, "time", SimpleNamespace(sleep=lambda seconds: None))


@pytest.fixture(autouse=True)
def observed():
    """Make each run commit in its own thread. test_continuations.py covers the worker's batches."""
    receiver = signals.task_success.connect(lambda **_: None, weak=False)
    yield receiver
    signals.task_success.disconnect(receiver)


def subjects():
    return list(Message.objects.order_by("pk").values_list("subject", flat=True))


def run_as_worker(message=None):
    """Run a delivery on the thread's own connection, which drain() would not let close."""
    message = message or claim_as_worker("celery")[0]
    result = run_attempt(message)
    if not result.settled:
        settle_message("default", message, result.outcome, error=result.error)


def fail_commits(monkeypatch, times, *, after=False, error=None):
    """Break the connection before a run's next commits, or before their answers."""
    begin, left = under_lease.write_transaction, [None] * times

    @contextmanager
    def failing(using):
        with begin(using) as begun:
            yield begun
            if left and not after:
                left.pop()
                raise error or outage()
        if left:
            left.pop()
            raise error or outage()

    def failing_statement(*arguments):
        connection.ensure_connection()
        if (after or not left) and not complete(*arguments):
            return False
        if left:
            left.pop()
            raise error or outage()
        return True

    complete = under_lease.complete_alone
    monkeypatch.setattr(under_lease, "write_transaction", failing)
    if connection.vendor == "postgresql":
        monkeypatch.setattr(under_lease, "complete_alone", failing_statement)


@commits
@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.rule("28.2")
def test_commit_that_gets_no_answer_stores_the_next_link_once(add, monkeypatch, is_committed):
    result = (add.s(1, 1) | add.s(1)).delay()
    fail_commits(monkeypatch, 1, after=is_committed)

    run_as_worker()

    assert (subjects(), result.parent.state) == (["add", "add"], "SUCCESS")


@commits
def test_failure_survives_a_failed_commit(fail, monkeypatch):
    result = fail.delay()
    fail_commits(monkeypatch, 2)

    run_as_worker()

    assert type(result.result) is KeyError


@commits
@pytest.mark.rule("10.9")
def test_commit_outlasts_a_long_outage(add, monkeypatch):
    result = (add.s(1, 1) | add.s(1)).delay()
    fail_commits(monkeypatch, 400)

    run_as_worker()
    drain()

    assert result.result == 3


@commits
def test_permanent_database_error_is_not_recorded_as_that_of_the_task(add, monkeypatch):
    result = (add.s(1, 1) | add.s(1)).delay()
    fail_commits(monkeypatch, 1, error=OperationalError("no such table"))

    run_as_worker()
    drain()

    assert type(result.parent.result) is exceptions.WorkerLostError
    assert "OperationalError" in DeadLetter.objects.get().dead_letter_description


@commits
@on_postgresql
@pytest.mark.parametrize("queue", ["celery", "side"])
def test_connection_that_the_server_closed_during_the_body_is_replaced(task, add, queue):
    Queue.objects.create_queue("side")

    @task
    def long():
        connection.ensure_connection()
        with another_connection() as other:
            pid = connection.connection.info.backend_pid
            other.execute("SELECT pg_terminate_backend(%s, 30000)", [pid])
        return 1

    result = (long.s() | add.s(1).set(queue=queue)).delay()

    run_as_worker()
    drain(queue)

    assert result.result == 2


@commits
@on_postgresql
@pytest.mark.rule("10.9")
@pytest.mark.parametrize("canvas", ["chain", "chord", "other queue"])
def test_task_without_a_connection_ends_during_an_outage(task, add, monkeypatch, canvas):
    Queue.objects.create_queue("side")
    connect = connection.connect

    def refuse():
        raise outage()

    @task
    def first():
        return 1

    if canvas == "chord":
        result = chord([first.s()], add.si(1, 1)).delay()
    else:
        result = (first.s() | add.s(1).set(queue="celery" if canvas == "chain" else "side")).delay()
    (message,) = claim_as_worker("celery")
    connection.close()
    monkeypatch.setattr(connections["default"], "connect", refuse)
    under_lease.time.sleep = lambda seconds: monkeypatch.setattr(
        connections["default"], "connect", connect
    )

    run_as_worker(message)
    drain("celery")
    drain("side")

    assert result.result == 2


@commits
@pytest.mark.sqlite_only("has one writer")
def test_commit_waits_for_a_busy_database(task, add, monkeypatch):
    with another_connection() as other:

        @task
        def block():
            lock_tables(other)
            connection.close()
            monkeypatch.setitem(connection.settings_dict["OPTIONS"], "timeout", 0)
            return 1

        def release(seconds):
            other.execute("ROLLBACK")

        monkeypatch.setattr(under_lease.time, "sleep", release)
        result = (block.s() | add.s(1)).delay()

        run_as_worker()
    connection.close()

    assert (subjects(), result.parent.state) == (["block", "add"], "SUCCESS")


def test_run_that_has_lost_its_lease_stores_nothing(task, add):
    @task(bind=True)
    def discarded(self):
        Message.objects.discard(Message.objects.get().pk)
        sweep("default", limit=10)
        self.update_state(state="PROGRESS")
        return 1

    result = (discarded.s() | add.s(1)).delay()

    drain()

    assert (subjects(), result.parent.state) == (["discarded"], "REVOKED")


@commits
@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize("has_link", [False, True])
@pytest.mark.parametrize(
    "begin",
    [lambda: transaction.set_autocommit(False), lambda: connection.cursor().execute("BEGIN")],
    ids=["autocommit", "BEGIN"],
)
def test_task_that_leaves_a_transaction_open_fails_once(
    task, add, observed, has_hook, has_link, begin
):
    if not has_hook:
        signals.task_success.disconnect(observed)

    @task(acks_late=True)
    def careless():
        begin()
        Record.objects.create(kind="test", name="row")

    result = careless.apply_async(link=add.si(1, 1) if has_link else None)

    run_as_worker()
    drain()

    assert "TransactionLeftOpen" in DeadLetter.objects.get().dead_letter_description
    assert (type(result.result), "add" in subjects()) == (exceptions.TaskError, False)


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
@pytest.mark.usefixtures("only_existing_queues")
def test_link_to_a_missing_queue_fails_the_chain(task, add):
    @task(acks_late=True)
    def first():
        return 1

    result = (first.s() | add.s(1).set(queue="missing")).delay()

    drain()

    letter = DeadLetter.objects.get()
    assert "'missing'" in letter.dead_letter_description
    assert (letter.delivery_count, result.state) == (1, "FAILURE")


class Money:
    pass


@commits
@pytest.mark.rule("28.3")
def test_no_code_of_the_project_runs_in_a_transaction(app, task, fail, monkeypatch):  # noqa: C901
    seen = set()

    def watch(name, value=None):
        def hook(*args, **kwargs):
            seen.add((name, connection.in_atomic_block))
            return value

        return hook

    monkeypatch.setitem(kombu_json._encoders, Money, ("money", watch("encoder", 1)))
    monkeypatch.setitem(kombu_json._decoders, "money", watch("decoder", Money()))
    app.amqp.router = app.amqp.Router()
    app.amqp.router.routes = [watch("router")]

    @task(bind=True, on_success=watch("success"), on_failure=watch("failure"))
    def step(self, *args):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return Money()

    @task
    def errback(request, error, traceback):
        watch("errback")()

    names = ("before_task_publish", "after_task_publish", "task_postrun", "task_revoked")
    receivers = {getattr(signals, name): watch(name) for name in names}
    for signal, receiver in receivers.items():
        signal.connect(receiver)
    try:
        for last in (step, fail):
            chord([step.s(Money()) | step.s(), last.s()], step.s().on_error(errback.s()))()
        step.apply_async([Money()], link_error=[errback.s(), step.s()], priority=9)
        Message.objects.claim("celery")[0].reject("WorkerLost")
        Message.objects.discard(Message.objects.get(correlation_id=step.delay().id).pk)
        drain()
    finally:
        for signal, receiver in receivers.items():
            signal.disconnect(receiver)

    hooks = {"encoder", "decoder", "router", "success", "failure", "errback", *names}
    assert seen == {(name, False) for name in hooks}


def together(*functions):
    barrier = Barrier(len(functions))

    def call(function):
        try:
            connection.ensure_connection()
            barrier.wait(PATIENCE)
            return function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(len(functions)) as pool:
        return list(pool.map(call, functions))


@commits
def test_members_that_end_together_and_two_sweeps_enqueue_one_join(add, total):
    chord([add.s(n, 0) for n in range(8)], total.s())()
    members = Message.objects.claim("celery", limit=4)
    assert Message.objects.filter(queue="celery", state="active").discard() == 4

    *_, first, second = together(
        *(lambda member=member: run_as_worker(member) for member in members),
        *[lambda: sweep("default", limit=10)] * 2,
    )

    assert (first + second, subjects().count("celery.join")) == (4, 1)
    assert Record.objects.get(kind="chord").number == 8


@commits
@on_postgresql
def test_sweep_skips_the_end_record_of_an_uncommitted_redrive(add):
    result = add.delay(1, 1)
    Message.objects.discard(id := Message.objects.get().pk)

    with transaction.atomic():
        DeadLetter.objects.redrive([id])
        assert together(lambda: sweep("default", limit=10)) == [0]

    assert (sweep("default", limit=10), result.state) == (0, "PENDING")


@commits
@on_postgresql
def test_sweep_postpones_an_end_whose_result_is_locked(app, add, clock):
    held, free = add.delay(1, 1), add.delay(2, 2)
    Message.objects.filter(queue="celery").discard()

    with transaction.atomic():
        app.backend.store_result(held.id, None, "PROGRESS")
        assert together(lambda: sweep("default", limit=10)) == [2]
    assert (held.state, free.state) == ("PROGRESS", "REVOKED")

    clock.advance(RETRY_MS / 1000)
    assert (sweep("default", limit=10), held.state) == (1, "REVOKED")


@commits
@on_postgresql
@pytest.mark.exhaustive
def test_runs_that_deadlock_in_their_commits_both_succeed(task, add):
    Record.objects.bulk_create(Record(kind="test", name=name) for name in "ab")
    barrier, attempts = Barrier(2), []

    def lock_both(first, second):
        attempts.append(first)
        Record.objects.filter(name=first).update(number=1)
        if len(attempts) <= 2:
            barrier.wait(PATIENCE)
        Record.objects.filter(name=second).update(number=1)

    @task
    def cross(*names):
        runs.current_run.get().writes.append(lambda: lock_both(*names))

    for names in ("ab", "ba"):
        cross.apply_async(tuple(names), link=add.si(1, 1))
    messages = Message.objects.claim("celery", limit=2)

    together(*(lambda message=message: run_as_worker(message) for message in messages))

    assert (len(attempts) > 2, subjects()) == (True, ["cross", "cross", "add", "add"])

"""With the queue in a second database, atomic code also has a transaction on `default`."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import DatabaseError, connections, transaction
from django.db.models import F, Value
from django.db.models.functions import Concat
from django.db.utils import load_backend
from django.tasks.backends.immediate import ImmediateBackend

from django_mqlite import task
from django_mqlite.handlers import Handler
from django_mqlite.models import Queue
from django_mqlite.queue.delivery import under_lease
from django_mqlite.queue.delivery.state import ClaimState
from django_mqlite.routers import MqliteOnlyRouter
from django_mqlite.testing import drain
from django_mqlite.worker.running.executor import Executor
from django_mqlite.workflows import StepFailed
from tests.support.attempts import run_attempt
from tests.support.engines import execute
from tests.support.operations import outage
from tests.support.runs import start, value_of
from tests.support.transactions import another_connection, another_writer_gets_in
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("3.10")]


@pytest.fixture(autouse=True)
def second_database(transactional_db, database, settings):
    settings.MQLITE, settings.DATABASE_ROUTERS = {"DATABASE": ALIAS}, [MqliteOnlyRouter()]


@pytest.fixture
def deliver(database, monkeypatch):
    """Run an atomic handler that ends with a call of `then`; return the delivery's result."""
    monkeypatch.setattr(ClaimState, "is_in_worker", True)

    def deliver(then):
        def work(message):
            write()
            then(message)

        database.enqueue("jobs")
        (message,) = database.claim("jobs")
        handlers = {"jobs": Handler(queue="jobs", function=work, atomic=True)}
        return run_attempt(message, handlers, ALIAS)

    return deliver


def write():
    Group.objects.create(name="written")


def fail(message=None):
    raise ValueError


def write_and_fail():
    write()
    fail()


def lose_lease(message):
    execute(connections[ALIAS], "UPDATE mqlite_messages SET lock_token = 'of another worker'")


def catch_error_of_orm(message):
    with suppress(DatabaseError):
        write()


def catch_error_of_sql(message):
    with suppress(DatabaseError):
        execute(connections["default"], "SELECT 1 / 0")


def break_foreign_key(message):
    Group.permissions.through.objects.create(group_id=-1, permission_id=-1)


@pytest.mark.parametrize(
    "then",
    [
        fail,
        lose_lease,
        catch_error_of_orm,
        pytest.param(catch_error_of_sql, marks=pytest.mark.postgresql_only("SQLite goes on")),
        break_foreign_key,
    ],
)
def test_failed_handler_keeps_no_row_and_is_not_completed(deliver, database, then):
    assert deliver(then).error is not None

    assert (Group.objects.count(), database.left()) == (0, 1)


def test_commit_hook_runs_after_both_commits_and_cannot_repeat_the_handler(deliver, database):
    seen = []

    def hook():
        seen.append((connections[ALIAS].in_atomic_block, database.left()))
        fail()

    deliver(lambda message: transaction.on_commit(hook))

    assert seen == [(False, 0)]
    assert (Group.objects.count(), database.left()) == (1, 0)


def handle(handler, message, using):
    """Call the handler without the cleanup of an attempt, and return the result."""
    return Executor(handlers={"jobs": handler}, using=using).plan_of(message)._handle(message)


def test_handler_completes_inside_a_transaction_of_its_caller(database):
    database.enqueue("jobs")
    (message,) = database.claim("jobs")

    with transaction.atomic():  # as in a TestCase
        handle(Handler(queue="jobs", function=lambda _: write(), atomic=True), message, ALIAS)

        assert (Group.objects.count(), database.left()) == (1, 0)


@pytest.mark.parametrize("is_in_worker", [True, False])
def test_worker_waits_for_the_default_database_before_it_locks_the_queue(
    deliver, monkeypatch, is_in_worker
):
    monkeypatch.setattr(ClaimState, "is_in_worker", is_in_worker)
    queue_was_locked, enter = [], under_lease.atomic_without_lock

    def refuse_first(using):
        queue_was_locked.append(connections[ALIAS].in_atomic_block)
        if len(queue_was_locked) == 1:
            raise outage()
        return enter(using)

    monkeypatch.setattr(under_lease, "atomic_without_lock", refuse_first)

    assert (deliver(lambda message: None).error is None) == is_in_worker
    assert queue_was_locked == [False] * (2 if is_in_worker else 1)


def run(database, function):
    database.enqueue("jobs")
    handler = Handler(queue="jobs", function=lambda _: function(), atomic=True)
    return handle(handler, database.claim("jobs")[0], ALIAS).error


def read():
    Group.objects.count()


def read_in_own_block():
    with transaction.atomic(savepoint=False):
        read()


@pytest.mark.sqlite_only("has one write lock")
@pytest.mark.parametrize("is_immediate", [False, True])
@pytest.mark.parametrize("lock", [write, read, read_in_own_block])
def test_default_database_is_locked_only_from_the_first_query(
    database, set_tasks, lock, is_immediate
):
    set_tasks(BACKEND=f"{ImmediateBackend.__module__}.ImmediateBackend")
    steps[:] = [Queue.objects.count, lock, write_other]
    was_free.clear()

    task(take_steps, atomic=True).enqueue() if is_immediate else run(database, take_steps)

    assert was_free == [True, False, False]
    assert Group.objects.filter(name="other").exists()


steps, was_free = [], []


def take_steps():
    for step in steps:
        step()
        was_free.append(another_writer_gets_in())


def write_other():
    Group.objects.create(name="other")


@pytest.mark.sqlite_only("has one write lock")
def test_handler_without_a_query_completes_while_the_default_database_is_locked(database):
    with another_connection() as other:
        other.execute("BEGIN IMMEDIATE")

        assert run(database, str) is None

    assert database.left() == 0


def test_handler_that_marks_a_rollback_without_a_query_is_not_completed(database):
    assert run(database, lambda: transaction.set_rollback(True)) is not None

    assert database.left() == 1


def select_for_update():
    return Group.objects.select_for_update().get()


def select_in_coroutine():
    return async_to_sync(Group.objects.select_for_update().aget)()


def update_in_request():
    try:
        Group.objects.update(name=Concat(F("name"), Value(" request")))
    finally:
        connections.close_all()


def update_beside_request():
    select, start_request = steps
    group = select()
    start_request()
    group.name += " task"
    group.save()


@task(atomic=True)
def atomic_task():
    update_beside_request()


def atomic_step(flow):
    flow.atomic_step("update", update_beside_request)


@pytest.mark.parametrize(
    ("kind", "select"),
    [
        *((kind, select_for_update) for kind in ("handler", "task", "immediate", "step")),
        ("task", select_in_coroutine),
    ],
)
def test_select_for_update_keeps_the_update_of_a_request(
    database, settings, set_tasks, kind, select
):
    def start_request():
        can_update = connections["default"].vendor == "sqlite" and another_writer_gets_in()
        requests.append(pool.submit(update_in_request))
        if can_update:
            requests[0].result()

    Group.objects.create(name="start")
    settings.MQLITE = {"DATABASE": ALIAS, "QUEUES": {"default": {}}}
    steps[:], requests = [select, start_request], []
    if kind == "immediate":
        set_tasks(BACKEND=f"{ImmediateBackend.__module__}.ImmediateBackend")

    with ThreadPoolExecutor() as pool:
        if kind == "handler":
            run(database, update_beside_request)
        elif kind == "step":
            start(atomic_step)
        else:
            atomic_task.enqueue()
        if kind in ("step", "task"):
            call_command("migrate", "mqlite_workflows", database=ALIAS, verbosity=0)
            drain()

    requests[0].result()
    assert Group.objects.get().name == "start task request"


def test_own_blocks_and_hooks_before_the_first_write_are_rolled_back(database):
    hooks = []

    def work():
        transaction.on_commit(lambda: hooks.append("has run"))
        list(Group.objects.select_for_update())
        with transaction.atomic():
            write()
        fail()

    assert isinstance(run(database, work), ValueError)
    assert (Group.objects.count(), hooks) == (0, [])


@pytest.mark.sqlite_only("has one write lock")
@pytest.mark.parametrize("engine", ["django.db.backends.sqlite3", "django_mqlite.sqlite3"])
def test_handler_gives_way_to_a_request_that_has_written_and_may_enqueue(
    database, monkeypatch, engine
):
    monkeypatch.setitem(connections[ALIAS].settings_dict["OPTIONS"], "timeout", 0.02)
    request = connections["default"]
    values = request.settings_dict | {"ENGINE": engine, "OPTIONS": {"timeout": 9}}
    other = load_backend(engine).DatabaseWrapper(values)
    other.ensure_connection()
    other.transaction_mode = "IMMEDIATE"  # as in a worker
    with transaction.atomic():
        write()
        connections["default"], started = other, time.monotonic()
        try:
            assert "locked" in str(run(database, write_other))
            assert time.monotonic() - started < 4
            ((milliseconds,),) = execute(other, "PRAGMA busy_timeout")
            assert getattr(other.connection, "timeout", milliseconds / 1_000) == 9
        finally:
            other.close()
            connections["default"] = request


@pytest.mark.sqlite_only("has one write lock")
def test_read_takes_the_lock_even_if_transactions_are_deferred(database, monkeypatch):
    connections["default"].ensure_connection()
    monkeypatch.setattr(connections["default"], "transaction_mode", None)
    gets_in = []

    assert run(database, lambda: read() or gets_in.append(another_writer_gets_in())) is None

    assert gets_in == [False]


def test_atomic_step_that_fails_keeps_no_row(database, settings):
    def steps(flow):
        flow.atomic_step("kept", write_other)
        with suppress(StepFailed):
            flow.atomic_step("undone", write_and_fail)
        return list(Group.objects.values_list("name", flat=True))

    call_command("migrate", "mqlite_workflows", database=ALIAS, verbosity=0)
    settings.MQLITE = {"DATABASE": ALIAS, "QUEUES": {"default": {}}}
    result = start(steps, max_attempts=1)
    drain()

    assert value_of(result) == ["other"]


@pytest.mark.parametrize("engine", ["django.db.backends.dummy", "that of the queue"])
def test_default_database_may_be_empty_or_the_queues(database, engine):
    values = connections.settings[ALIAS] | ({"ENGINE": engine, "NAME": ""} if "." in engine else {})
    original = connections["default"]
    connections["default"] = other = load_backend(values["ENGINE"]).DatabaseWrapper(values)
    database.enqueue("jobs")
    try:
        handle(Handler(queue="jobs", function=str, atomic=True), database.claim("jobs")[0], ALIAS)
    finally:
        other.close()
        connections["default"] = original

    assert database.left() == 0


def test_immediate_backend_rolls_back_the_default_database(set_tasks):
    set_tasks(BACKEND=f"{ImmediateBackend.__module__}.ImmediateBackend")

    assert task(write_and_fail, atomic=True).enqueue().status == "FAILED"

    assert not Group.objects.exists()

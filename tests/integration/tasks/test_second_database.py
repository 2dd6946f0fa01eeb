"""With the queue in a second database, atomic code also has a transaction on `default`."""

from contextlib import suppress

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, OperationalError, connections, transaction
from django.db.utils import load_backend

from django_mqlite import task
from django_mqlite.handlers import Handler
from django_mqlite.queue.delivery.state import ClaimState
from django_mqlite.routers import MqliteOnlyRouter
from django_mqlite.task_backend.compat import ImmediateBackend
from django_mqlite.worker.running.executor import Executor
from django_mqlite.worker.running.handler_calls import handle
from tests.support.engines import execute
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
        return Executor(handlers=handlers, using=ALIAS).run(message)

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


def test_handler_completes_inside_a_transaction_of_its_caller(database):
    database.enqueue("jobs")
    (message,) = database.claim("jobs")

    with transaction.atomic():  # as in a TestCase
        handle(Handler(queue="jobs", function=lambda _: write(), atomic=True), message, ALIAS)

        assert (Group.objects.count(), database.left()) == (1, 0)


@pytest.mark.sqlite_only("has one write lock")
@pytest.mark.parametrize("is_in_worker", [True, False])
def test_worker_waits_for_the_default_database_before_it_locks_the_queue(
    deliver, monkeypatch, is_in_worker
):
    monkeypatch.setattr(ClaimState, "is_in_worker", is_in_worker)
    queue_was_locked = []

    def refuse_first_begin(execute, sql, *arguments):
        if sql.startswith("BEGIN"):
            queue_was_locked.append(connections[ALIAS].in_atomic_block)
            if len(queue_was_locked) == 1:
                raise OperationalError("database is locked")
        return execute(sql, *arguments)

    with connections["default"].execute_wrapper(refuse_first_begin):
        assert (deliver(lambda message: None).error is None) == is_in_worker

    assert queue_was_locked == [False] * (2 if is_in_worker else 1)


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

"""A real worker with default settings does not repeat an effect without need."""

import json

import pytest
from django.test import override_settings

from django_mqlite.models import Message
from tests.support.subsets import cross_product
from tests.support.waiting import wait_until
from tests.support.workers import WorkerRouter

from . import payments

POOLS = {"threads": "", "children": "--processes=2", "processes": "--pool=processes --processes=1"}
on_a_file = pytest.mark.sqlite_only("a SQLite file has one writer")


@pytest.fixture(autouse=True)
def workers_database(database):
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        yield


@pytest.fixture
def paid(database):
    (file := database.beside / "paid").touch()
    return lambda: file.read_text().split()


def status_of(result):
    result.refresh()
    return result.status


def deploy(database, paid, arguments=""):
    """Stop a worker after the first payment, and let the next one finish the queue."""
    worker = database.start("--shutdown-timeout=0.2", *arguments.split())
    wait_until(paid, "the first payment")
    worker.wait_looks(3)
    worker.terminate()
    assert worker.exit_code() == 0, worker.output
    database.go_on()
    assert database.start("--burst").ended_well()


@pytest.mark.rule("10.7")
@cross_product(task=["pay_and_wait", "pay_and_await"], pool=POOLS)
def test_deployment_fails_a_started_task_that_has_one_attempt(database, paid, task, pool):
    result = getattr(payments, task).enqueue(str(database.beside), "ann")

    deploy(database, paid, POOLS[pool])

    assert (paid(), status_of(result)) == (["ann"], "FAILED")
    assert [error.exception_class.__name__ for error in result.errors] == ["Interrupted"]
    description = Message.objects.get().dead_letter_description
    assert description == "a shutdown interrupted the only delivery"


@pytest.mark.rule("10.7")
@pytest.mark.parametrize(
    ("task", "pool"),
    [
        ("pay_and_wait", "threads"),
        ("pay_and_await", "children"),
        ("pay_and_ignore_a_cancellation", "threads"),
        ("pay_and_ignore_a_cancellation", "children"),
    ],
)
def test_deployment_costs_no_attempt_of_a_task_that_has_more(database, paid, task, pool):
    result = getattr(payments, task).using(max_attempts=2).enqueue(str(database.beside), "ann")

    deploy(database, paid, POOLS[pool])

    assert (paid(), status_of(result)) == (["ann", "ann"], "SUCCESSFUL")
    assert Message.objects.get().delivery_count == 1


@on_a_file
@pytest.mark.rule("10.7")
@pytest.mark.parametrize("pool", ["threads", "children"])
def test_deployment_returns_a_claimed_task_that_has_not_started(database, paid, pool):
    """The others wait for the write lock that the first one holds."""
    task, names = payments.pay_and_wait_atomically, ["ann", "bob", "cy"]
    results = {name: task.enqueue(str(database.beside), name) for name in names}

    deploy(database, paid, POOLS[pool])

    assert sorted(paid()) == names
    assert [status_of(results[name]) for name in paid()] == ["FAILED", "SUCCESSFUL", "SUCCESSFUL"]


@pytest.mark.rule("14.6")
@pytest.mark.parametrize(
    ("task", "how", "attempts"),
    [
        ("pay_late", "undisturbed", 1),
        ("pay_late_atomically", "undisturbed", 1),
        ("pay_late", "reads should_stop", 2),
        ("pay_late_atomically", "reads should_stop", 2),
        ("pay_late", "catches a cancelled query", 2),
    ],
)
def test_late_return_counts_unless_the_task_was_disturbed(
    database, shared_clock, paid, task, how, attempts
):
    database.queue("default", lock_duration=3_600)
    result = getattr(payments, task).enqueue(str(database.beside), how)
    worker = database.start("--burst")
    database.wait_started()

    shared_clock.advance(61)

    assert worker.ended_well()
    assert (paid(), status_of(result), result.attempts) == ([str(attempts)], "SUCCESSFUL", attempts)
    kept = [attempts] if "atomic" in task else list(range(1, attempts + 1))
    assert database.deliveries() == kept


@on_a_file
@pytest.mark.rule("10.9")
def test_tasks_on_djangos_engine_do_not_lock_each_other_out(database, paid):
    for number in range(40):
        payments.pay_and_record.enqueue(str(database.beside), number)

    assert database.start("--burst", MQLITE_TEST_PLAIN_OPTIONS="{}").ended_well()

    assert sorted(map(int, paid())) == sorted(database.handled()) == list(range(40))


@on_a_file
@pytest.mark.parametrize("mode", ["DEFERRED", "EXCLUSIVE", None])
def test_task_keeps_the_transaction_mode_that_the_project_has_chosen(database, mode):
    result = payments.transaction_mode.enqueue()
    options = json.dumps({"transaction_mode": mode})

    assert database.start("--burst", MQLITE_TEST_PLAIN_OPTIONS=options).ended_well()

    assert (status_of(result), result.return_value) == ("SUCCESSFUL", mode)

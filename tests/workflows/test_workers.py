"""Runs in real `runworker` processes."""

import pytest
from django.core.management import call_command
from django.test import override_settings

from django_mqlite.models import DeadLetter, Message
from django_mqlite.workflows import Call, batch, send
from tests.support import workers
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.worker_app.tasks import double

from .worker_flows import compensate, one_slow_step, order, refuse, tree, two_steps, with_key


@pytest.fixture(autouse=True)
def default_queue(database, monkeypatch):
    monkeypatch.setattr(workers, "SETTINGS", "tests.workflows.worker_settings")
    call_command("migrate", "mqlite_workflows", database=workers.ALIAS, verbosity=0)
    database.queue("default", backoff_base=0)
    with override_settings(DATABASE_ROUTERS=[workers.WorkerRouter()]):
        yield


@pytest.fixture
def without_polls(set_constants):
    """Let a worker notice only the commits that ring its doorbell."""
    set_constants(
        {
            "doorbell.sqlite.SLOW_POLL": HOUR,
            "doorbell.postgresql.SLOW_POLL": HOUR,
            "worker.upkeep.reaper.MAX_POLL_INTERVAL": HOUR,
            "worker.claiming.consumer.MAX_POLL_INTERVAL": HOUR,
        }
    )


def wait_state(result, state):
    wait_until(lambda: Message.objects.of_task(result.id).state == state, f"the run to be {state}")


def is_quiet(worker):
    return [line for line in worker.output.splitlines() if not line.startswith("INFO")] == []


@pytest.mark.parametrize(
    "options",
    [
        ["--threads=1"],
        pytest.param(["--threads=1", "--no-reaper"], marks=pytest.mark.exhaustive),
        pytest.param(["--threads=4", "--processes=2"], marks=pytest.mark.exhaustive),
    ],
    ids=" ".join,
)
def test_burst_finishes_runs_whose_children_succeed_or_fail(database, options):
    results = [tree.enqueue(2), batch([Call(tree, 0), Call(refuse)]), compensate.enqueue()]

    worker = database.start("--burst", *options)

    assert worker.exit_code() == 0, worker.output
    for result in results:
        result.refresh()
    assert [result.status for result in results] == ["SUCCESSFUL"] * 3
    assert [result.return_value for result in results] == [24, None, "undone"]
    assert "lease" not in worker.output
    assert "settl" not in worker.output


@pytest.mark.parametrize(
    "has_reaper", [True, pytest.param(False, marks=pytest.mark.exhaustive)], ids=["own", "separate"]
)
def test_events_and_children_wake_a_run_that_holds_no_thread(
    database, shared_clock, without_polls, has_reaper
):
    run = order.enqueue()
    worker = database.start("--threads=1", *([] if has_reaper else ["--no-reaper"]))
    if not has_reaper:
        database.run("runreaper")
    wait_state(run, "deferred")

    send(run, "packed", 21)
    wait_state(run, "scheduled")
    shared_clock.advance(HOUR)
    assert double.enqueue(1).wait(PATIENCE).return_value == 2  # a moved clock does not ring

    assert run.wait(PATIENCE).return_value == 42
    assert f":{worker.pid}:" in run.worker_ids[-1]
    assert (run.errors, run.attempts) == ([], 1)
    assert compensate.enqueue().wait(PATIENCE).return_value == "undone"
    worker.terminate()
    assert worker.exit_code() == 0


def test_stopping_worker_ends_the_step_and_leaves_the_next(database):
    run = two_steps.enqueue(str(database.beside), "is_worker_stopping")
    worker = database.start()
    database.wait_started()

    worker.stop()

    steps = database.beside / "steps"
    assert steps.read_text() == "first\n"
    assert is_quiet(worker), worker.output
    assert database.start("--max-messages=1").ended_well()
    run.refresh()
    assert (run.status, run.errors) == ("SUCCESSFUL", [])
    assert steps.read_text() == "first\nsecond in attempt 1\n"


def test_run_starts_no_step_after_its_timeout(database, shared_clock):
    database.queue("default", backoff_base=0, lock_duration=HOUR)
    run = two_steps.using(timeout=60).enqueue(str(database.beside), "is_lost")
    database.start()
    database.wait_started()

    shared_clock.advance(61)

    assert run.wait(PATIENCE).status == "SUCCESSFUL"
    assert [error.exception_class for error in run.errors] == [TimeoutError]
    steps = (database.beside / "steps").read_text().splitlines()
    # The timeout may cancel the query that records the first step, which then runs again.
    assert [step for step in steps if step != "first"] == ["second in attempt 2"]


def test_freed_slot_wakes_a_worker_for_a_run_and_its_children(database, without_polls):
    database.queue("default", max_in_flight_per_key=1, rate_per_key="1/20ms", lock_duration=HOUR)
    database.enqueue("default", limit_key="tenant")
    (held,) = database.claim("default")
    run = with_key.using(limit_key="{key}").enqueue("tenant")
    worker = database.start("--threads=4").wait_ready()
    assert double.enqueue(1).wait(PATIENCE).return_value == 2
    assert Message.objects.of_task(run.id).delivery_count == 0

    held.complete()

    assert run.wait(PATIENCE).return_value == [0, 2, 4]
    assert is_quiet(worker)


@pytest.mark.rule("15.11")
@pytest.mark.parametrize(
    "options",
    [
        ["--threads=2"],
        pytest.param(["--pool=processes", "--processes=2"], marks=pytest.mark.exhaustive),
    ],
    ids=" ".join,
)
def test_resumed_run_waits_for_the_step_of_its_discarded_delivery(database, long_grace, options):
    database.queue("default", lock_duration=HOUR)
    run = one_slow_step.enqueue(str(database.beside))
    id, steps = Message.objects.of_task(run.id).pk, database.beside / "steps"
    database.start(*options)
    database.wait_started()

    assert run.discard()
    assert DeadLetter.objects.redrive([id]) == 1
    wait_until(
        lambda: (
            Message.objects.explain(id).code == "behind_discarded" or steps.read_text() != "begin\n"
        ),
        "the run to be claimed",
    )
    database.go_on()

    wait_state(run, "completed")
    assert steps.read_text().split() == ["begin", "end", "begin", "end"]

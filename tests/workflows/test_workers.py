"""Runs in real `runworker` processes."""

import pytest
from django.core.management import call_command
from django.test import override_settings

from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.lookup import message_of_task
from django_mqlite.workflows import Call, batch, cancel, resume, send
from tests.support import workers
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.worker_app.tasks import double

from .worker_flows import (
    compensate,
    long_steps,
    many_children,
    member,
    one_attempt,
    one_slow_step,
    order,
    refuse,
    saga,
    tree,
    two_steps,
    with_key,
)


@pytest.fixture(autouse=True)
def default_queue(database, monkeypatch):
    monkeypatch.setattr(workers, "SETTINGS", "tests.workflows.worker_settings")
    call_command("migrate", "mqlite_workflows", database=workers.ALIAS, verbosity=0)
    database.queue("default", backoff_base=0)
    with override_settings(DATABASE_ROUTERS=[workers.WorkerRouter()]):
        yield


@pytest.fixture
def without_polls(set_constants):
    """Let a worker notice only the commits that send a notification."""
    set_constants(
        {
            "transactions.notifier.sqlite.SLOW_POLL": HOUR,
            "transactions.notifier.postgresql.SLOW_POLL": HOUR,
            "worker.upkeep.reaper.MAX_POLL_INTERVAL": HOUR,
            "worker.claiming.consumer.MAX_POLL_INTERVAL": HOUR,
        }
    )


def wait_state(result, state):
    wait_until(
        lambda: message_of_task(workers.ALIAS, result.id).state == state, f"the run to be {state}"
    )


def effects(database):
    return (database.beside / "steps").read_text().split()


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
    assert "the outcome of" not in worker.output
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
    assert double.enqueue(1).wait(PATIENCE).return_value == 2  # a moved clock wakes nobody

    assert run.wait(PATIENCE).return_value == 42
    assert f":{worker.pid}:" in run.worker_ids[-1]
    assert (run.errors, run.attempts) == ([], 1)
    assert compensate.enqueue().wait(PATIENCE).return_value == "undone"
    worker.terminate()
    assert worker.exit_code() == 0


@pytest.mark.rule("26.44")
@pytest.mark.parametrize(
    ("kind", "how", "options"),
    [
        ("batch", "cancel", ["--threads=2"]),
        ("gather", "discard", ["--threads=2"]),
        pytest.param("gather", "cancel", ["--threads=2"], marks=pytest.mark.exhaustive),
        pytest.param(
            "batch", "discard", ["--pool=processes", "--processes=2"], marks=pytest.mark.exhaustive
        ),
    ],
)
def test_no_member_starts_after_its_run_has_stopped(database, kind, how, options):
    directory, count = str(database.beside), 600
    (database.beside / "steps").touch()
    if kind == "batch":
        run = batch([Call(member, directory)] * count)
    else:
        run = many_children.enqueue(directory, count)
    for _ in range(2):
        database.start("--no-reaper", *options)  # so that the sweep never wins the race
    wait_until(lambda: len(effects(database)) == 4, "all slots to be busy")

    assert cancel(run) if how == "cancel" else run.discard()
    database.go_on()

    wait_state(run, "dead_lettered")
    unfinished = Message.objects.filter(state__in=["active", "locked"])
    wait_until(lambda: not unfinished.exists(), "all members to end")
    assert len(effects(database)) == 4
    assert DeadLetter.objects.filter(delivery_count=0, reply_to__isnull=False).count() == count - 4


def test_stopping_worker_ends_the_step_and_leaves_the_next(database):
    run = two_steps.enqueue(str(database.beside))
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


@pytest.mark.parametrize(
    "options", [[], ["--pool=processes", "--processes=1"]], ids=["threads", "processes"]
)
def test_timeout_starts_over_with_each_step(database, shared_clock, options):
    database.queue("default", lock_duration=HOUR)
    run = long_steps.enqueue(str(database.beside))
    worker = database.start(*options)

    for number in (1, 2, 3):
        database.wait_started(number)
        shared_clock.advance(40)
        (database.beside / f"end.{number}").touch()

    assert run.wait(PATIENCE).status == "SUCCESSFUL"
    assert (effects(database), is_quiet(worker)) == (["1", "2", "3"], True)


@pytest.mark.rule("26.40", "26.41")
@pytest.mark.parametrize("how", ["step", "child"])
@pytest.mark.parametrize(
    "end", ["returns", "gives up", pytest.param("subprocess", marks=pytest.mark.exhaustive)]
)
def test_work_that_outlasts_its_timeout_is_not_undone(database, shared_clock, long_grace, how, end):
    database.queue("default", lock_duration=HOUR)
    run = saga.enqueue(str(database.beside), how, end)
    database.start()
    database.wait_started()

    shared_clock.advance(61)

    if end != "returns":
        wait_state(run, "dead_lettered")
        assert (Message.objects.explain(run.id).code, effects(database)) == ("in_doubt", ["ship"])
        assert resume(run, "done")
    assert run.wait(PATIENCE).status == "SUCCESSFUL"
    assert effects(database) == ["ship", "mail"]


@pytest.mark.rule("14.3")
def test_blocked_child_keeps_its_lease_and_is_shown_as_timed_out(database, shared_clock):
    database.queue("default", lock_duration=HOUR)
    database.queue("jobs", lock_duration=HOUR)
    neighbour = database.enqueue("jobs", {"wait_for": database.file("end")})
    run = saga.enqueue(str(database.beside), "child", "blocks")
    worker = database.start()
    database.wait_started()
    locked = Message.objects.filter(state="locked", queue="default")
    wait_until(lambda: locked.count() == 1, "the run to suspend itself")  # the child may be faster
    child = locked.get()

    shared_clock.advance(61)
    worker.wait_stuck(shared_clock)

    wait_until(lambda: "has timed out" in Message.objects.explain(child.pk).text, "the warning")
    assert (database.state(child), database.state(neighbour)) == ("locked", "locked")
    (database.beside / "pipe").write_bytes(b"")
    wait_state(run, "dead_lettered")
    assert (Message.objects.explain(run.id).code, effects(database)) == ("in_doubt", ["ship"])


@pytest.mark.rule("26.41")
def test_child_whose_worker_is_killed_in_its_last_attempt_is_in_doubt(database):
    run = saga.enqueue(str(database.beside), "child", "go-on")
    worker = database.start()
    database.wait_started()

    worker.kill()
    database.start()

    wait_state(run, "dead_lettered")
    assert (Message.objects.explain(run.id).code, effects(database)) == ("in_doubt", ["ship"])


@pytest.mark.rule("26.42")
def test_discarded_child_cannot_be_declared_failed_while_running(database, long_grace):
    database.queue("default", lock_duration=HOUR)
    run = saga.enqueue(str(database.beside), "child", "go-on")
    database.start("--threads=2")
    database.wait_started()
    wait_state(run, "deferred")
    assert Message.objects.discard(Message.objects.get(state="locked").pk)
    wait_state(run, "dead_lettered")

    with pytest.raises(ValueError, match="still running"):
        resume(run, "failed")
    assert resume(run, "done")

    assert run.wait(PATIENCE).status == "SUCCESSFUL"
    assert effects(database) == ["ship", "mail"]
    database.go_on()


def test_freed_slot_wakes_a_worker_for_a_run_and_its_children(database, without_polls):
    database.queue("default", max_in_flight_per_key=1, rate_per_key="1/20ms", lock_duration=HOUR)
    database.enqueue("default", limit_key="tenant")
    (held,) = database.claim("default")
    run = with_key.using(limit_key="{key}").enqueue("tenant")
    worker = database.start("--threads=4").wait_ready()
    assert double.enqueue(1).wait(PATIENCE).return_value == 2
    assert message_of_task(workers.ALIAS, run.id).delivery_count == 0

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
    id, steps = message_of_task(workers.ALIAS, run.id).pk, database.beside / "steps"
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


@pytest.mark.rule("10.7")
@pytest.mark.parametrize(
    ("flow", "state"), [(one_slow_step, "dead_lettered"), (one_attempt, "completed")]
)
def test_shutdown_does_not_repeat_a_step_that_has_one_attempt(database, flow, state):
    result = flow.using(max_attempts=1).enqueue(str(database.beside))
    worker = database.start("--shutdown-timeout=0.2")
    database.wait_started()

    worker.stop()
    database.go_on()

    assert database.start("--burst").exit_code() == 0
    assert (effects(database), message_of_task(workers.ALIAS, result.id).state) == (
        ["begin"],
        state,
    )

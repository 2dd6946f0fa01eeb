"""26 A run records its steps and replays them: attempts, leases and changed code."""

from collections import OrderedDict
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import count

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, OperationalError, connection, transaction

from django_mqlite import LockLost, RedriveRefused, Reject, Retry, timing
from django_mqlite.models import DeadLetter, Message
from django_mqlite.store.base.rules import MAX_UNCOUNTED_RETRIES
from django_mqlite.task_backend import task_options
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch, cancel, send, workflow
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.replaying import replay
from tests.support.operations import overwrite
from tests.support.runs import (
    ATTEMPTS,
    broken,
    claim,
    counting,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    fail,
    failure_of,
    lose_leases,
    message_of,
    note,
    noted,
    rare,
    start,
    steps_of,
    value_of,
)


def rolled_back(function):
    with transaction.atomic():
        function()
        transaction.set_rollback(True)


def create_group(name="effect"):
    return Group.objects.create(name=name).name


@pytest.mark.rule("26.1")
def test_rollback_undoes_a_run_and_a_batch():
    rolled_back(lambda: start(lambda flow: None))
    rolled_back(lambda: batch([noted("a")], then=counting()))

    assert (Message.objects.count(), Step.objects.count()) == (0, 0)


@pytest.mark.rule("26.1")
@pytest.mark.parametrize("reach", [partial(send, name="go"), cancel], ids=["send", "cancel"])
def test_send_and_cancel_take_effect_with_the_callers_commit(reach):
    run = start(lambda flow: flow.wait("go"))
    drain()

    rolled_back(lambda: reach(run))
    assert (drain(), steps_of(run)) == ([], {"go": "open"})

    with transaction.atomic():
        assert reach(run)
    assert len(drain()) == 1


@pytest.mark.rule("26.2")
def test_replay_returns_values_and_raises_errors_without_running_steps():
    def flow_of(flow):
        done.append(flow.step("a", note, "ran"))
        try:
            flow.step("b", fail, Reject("No"))
        except StepFailed as error:
            done.append(error.outcomes[0].error)
        flow.wait("go")

    run = start(flow_of)
    drain()
    send(run, "go")
    drain()

    assert done == ["ran", "ran", "failure", "Reject: No", "ran", "Reject: No"]


@pytest.mark.rule("26.3")
def test_steps_are_found_by_name_in_any_order():
    run = start(lambda flow: [flow.step("a", note, 1), flow.step("b", note, 2), flow.wait("go")])
    drain()

    deploy(run, lambda flow: [flow.step("b", fail), flow.step("a", fail)])
    send(run, "go")
    drain()

    assert value_of(run) == [2, 1]


@pytest.mark.rule("26.3")
def test_repeated_name_makes_a_dead_letter_at_once():
    run = start(lambda flow: [flow.step("mail", note, pk) for pk in (1, 2)])

    assert (len(drain()), done) == (1, [1])
    assert failure_of(run).startswith("WorkflowError: Step 'mail' is used twice: give each step")


@pytest.mark.rule("26.3")
def test_name_of_another_kind_makes_a_dead_letter_at_once():
    run = start(lambda flow: flow.sleep("pause", 60))
    drain()

    deploy(run, lambda flow: flow.step("pause", note, 1))
    Message.objects.run_now(run.id)

    assert (len(drain()), done) == (1, [])
    assert "Step 'pause' is a step, but was recorded as a sleep: give it" in failure_of(run)


@pytest.mark.rule("26.4")
@pytest.mark.parametrize("method", ["step", "atomic_step"])
def test_step_returns_its_decoded_value_the_first_time(method):
    value = OrderedDict(pair=(1, b"2"))
    start(lambda flow: note(repr(getattr(flow, method)("a", lambda: value))))

    drain()

    assert done == ["{'pair': (1, b'2')}"]


@pytest.mark.rule("26.5")
@pytest.mark.parametrize("loss", ["expired", rare("released"), rare("discarded")])
@pytest.mark.parametrize(
    "step",
    [
        lambda flow: flow.step("a", int),
        lambda flow: flow.step("a", fail, Reject("No")),
        lambda flow: flow.atomic_step("a", create_group),
        lambda flow: flow.gather("a", [noted("child")]),
        lambda flow: flow.gather("a", []),
        lambda flow: flow.wait("a"),
        lambda flow: flow.sleep("a", 0),
        lambda flow: flow.version("a", 2),
    ],
    ids=["step", "failure", "atomic", "gather", "empty", "wait", "sleep", "version"],
)
def test_lost_lease_records_nothing(clock, loss, step):
    run, message = start(step), claim()
    match loss:
        case "released":
            lose_leases()
            claim()
        case "expired":
            clock.advance(timedelta(days=365))
        case "discarded":
            run.discard()

    assert isinstance(deliver(message), LockLost)
    assert (steps_of(run), Message.objects.count(), Group.objects.count()) == ({}, 1, 0)
    assert loss == "expired" or done == []


@pytest.mark.rule("26.5")
@pytest.mark.parametrize("then", ["suspends", "joins", "times out", "is cancelled"])
def test_lost_lease_cannot_suspend_or_end_a_step(clock, then):
    run = start(lambda flow: flow.call("a", noted(1)) if then == "joins" else flow.wait("a", 60))
    deliver()
    match then:
        case "suspends":
            deploy(run, lambda flow: flow.wait("b"))
            Step.objects.filter(name="a").update(name="b", due=timing.moment(0))
        case "joins":
            deliver()
        case "is cancelled":
            cancel(run)
    Message.objects.run_now(run.id)
    before, message = steps_of(run), claim()
    clock.advance(timedelta(days=365))

    assert isinstance(deliver(message), LockLost)
    assert (steps_of(run), message_of(run).state) == (before, "locked")


@pytest.mark.rule("26.6")
def test_step_that_loses_its_lease_runs_again_with_the_same_key():
    def charge(key):
        if not done:
            lose_leases()
        return note(key)

    def flow_of(flow):
        return [flow.step(name, charge, flow.idempotency_key(name)) for name in "ab"]

    runs = [start(flow_of), start(flow_of)]
    assert isinstance(deliver(), LockLost)
    drain()

    keys = [key for run in runs for key in value_of(run)]
    assert (done, len(set(keys))) == ([keys[0], *keys], 4)


@pytest.mark.rule("26.6")
@pytest.mark.parametrize("trouble", ["error", "lost lease", rare("rollback"), "swallowed error"])
def test_atomic_step_writes_exactly_once(clock, trouble):
    def write():
        name = create_group(f"attempt {len(done)}")
        if note(name) == "attempt 0":
            match trouble:
                case "error":
                    raise OSError
                case "lost lease":
                    clock.advance(timedelta(days=365))
                case "rollback":
                    transaction.set_rollback(True)
                case "swallowed error":
                    with suppress(IntegrityError):
                        create_group(name)
        return name

    run = start(lambda flow: [flow.atomic_step("a", write), flow.sleep("pause", 1)][0])
    drain()
    clock.advance(1)
    drain()

    assert list(Group.objects.values_list("name", flat=True)) == [value_of(run)] == ["attempt 1"]


@pytest.mark.rule("26.6")
@pytest.mark.any_database
@pytest.mark.parametrize("attempt", [1, ATTEMPTS], ids=["first attempt", "last attempt"])
def test_error_after_the_commit_does_not_fail_an_atomic_step(attempt, caplog):
    def write():
        if len(done) + 1 < attempt:
            fail()
        transaction.on_commit(fail)
        return create_group()

    run = start(lambda flow: flow.atomic_step("a", write), max_attempts=attempt)
    drain()

    assert (value_of(run), done) == ("effect", ["failure"] * attempt)
    assert [error.exception_class for error in run.errors] == [OSError] * (attempt - 1)
    assert "an on_commit() callback of step 'a' failed" in caplog.text


@pytest.mark.rule("26.7")
@pytest.mark.django_db(transaction=True)
def test_commit_that_fails_is_a_failure_of_the_atomic_step():
    def write():
        note(Group.permissions.through.objects.create(group_id=404, permission_id=404).group_id)

    run = start(lambda flow: flow.atomic_step("a", write))
    drain()

    assert done == [404] * ATTEMPTS
    assert failure_of(run).startswith("StepFailed: step 'a' failed: IntegrityError")


def compensating(step):
    def flow_of(flow):
        try:
            step(flow)
        except Exception as error:  # noqa: BLE001
            return flow.step("undo", note, type(error).__name__)

    return flow_of


@pytest.mark.rule("26.7")
@pytest.mark.parametrize("method", ["step", rare("atomic_step")])
@pytest.mark.parametrize(
    ("error", "options", "attempts"),
    [
        (OSError(), {}, ATTEMPTS),
        rare(OSError(), {"max_attempts": 1}, 1),
        rare(OSError(), {"max_attempts": 4}, 4),
        rare(Retry(delay=5), {}, ATTEMPTS),
        rare(SystemExit(1), {}, ATTEMPTS),
        (Reject("No"), {}, 1),
    ],
)
def test_only_the_last_failure_of_a_step_can_be_caught(method, error, options, attempts):
    run = start(compensating(lambda flow: getattr(flow, method)("a", fail, error)), **options)

    drain()

    assert done == ["failure"] * attempts + ["StepFailed"]
    assert steps_of(run) == {"a": "failed", "undo": "done"}


@workflow
@task_options(retry_on=OSError, give_up_on=FileNotFoundError, backoff=lambda attempt: attempt * 100)
def selective(flow, error):
    flow.step("first", lambda: note(1) if done else fail())
    errors = {"OSError": OSError, "FileNotFoundError": FileNotFoundError, "KeyError": KeyError}
    if error:
        flow.step("second", fail, errors[error]())


@pytest.mark.rule("26.7")
@pytest.mark.parametrize(
    ("error", "attempts"), [("OSError", ATTEMPTS), ("FileNotFoundError", 1), ("KeyError", 1)]
)
@pytest.mark.any_database
def test_error_that_is_not_retried_is_recorded_at_once(error, attempts):
    run = selective.enqueue(error)

    drain()

    assert done == ["failure", 1] + ["failure"] * attempts
    assert failure_of(run) == f"StepFailed: step 'second' failed: {error}"


@pytest.mark.rule("26.7")
@pytest.mark.any_database
def test_uncounted_retry_is_never_the_last_attempt():
    def poll():
        return note("ready") if len(done) == 5 else fail(Retry(delay=1, counts=False))

    run = start(lambda flow: flow.step("poll", poll), max_attempts=1)
    drain()

    assert value_of(run) == "ready"


@pytest.mark.rule("26.7")
@pytest.mark.parametrize("ttl", [None, rare(3600)])
def test_step_fails_once_its_uncounted_retries_begin_to_count(ttl):
    def poll():
        return note("ready") if len(done) == 2 else fail(Retry(delay=1, counts=False))

    def flow_of(flow):
        try:
            flow.step("poll", poll)
        except StepFailed:
            flow.step("undo", note, "undo")

    start(flow_of, max_attempts=1, ttl=ttl)
    overwrite(Message.objects.all(), uncounted_retries=MAX_UNCOUNTED_RETRIES)
    drain()

    assert done == ["failure", "undo"]


@pytest.mark.rule("26.7")
@pytest.mark.parametrize("reaction", [lambda: "fine", partial(fail, Reject("Replaced"))])
@pytest.mark.any_database
def test_workflow_cannot_hide_the_error_of_a_step(reaction):
    def flow_of(flow):
        with suppress(BaseException):
            flow.step("a", fail)
        with suppress(BaseException):
            flow.step("b", note, "b")
        return reaction()

    run = start(flow_of)

    assert repr(deliver()) == "OSError('down')"
    assert (steps_of(run), message_of(run).state) == ({}, "scheduled")


@pytest.mark.rule("26.7")
@pytest.mark.parametrize("statement", ["SELECT", "INSERT"])
def test_database_error_of_the_engine_is_retried_despite_retry_on(statement):
    def break_once(execute, sql, *args):
        if "mqlite_steps" in sql and statement in sql and not broken:
            broken.add("database")
            raise OperationalError("the server is restarting")
        return execute(sql, *args)

    run = selective.enqueue(None)
    done.append("ready")
    with connection.execute_wrapper(break_once):
        assert "the server is restarting" in str(deliver())
    drain()

    assert value_of(run) is None


@pytest.mark.rule("26.8")
@pytest.mark.any_database
def test_each_step_has_its_own_attempts_and_backoff():
    selective.enqueue("OSError")
    started = timing.now_ms()

    drain()

    assert timing.now_ms() - started == (100 + 100 + 200) * 1000


@pytest.mark.rule("26.8")
@pytest.mark.any_database
def test_compensation_has_its_own_attempts():
    def flow_of(flow):
        with suppress(StepFailed):
            flow.step("a", fail)
        flow.step("undo", fail)

    start(flow_of)
    drain()

    assert done == ["failure"] * 2 * ATTEMPTS


@pytest.mark.rule("26.8")
def test_suspending_resets_the_attempts():
    run = start(lambda flow: flow.wait("go"), max_attempts=2)

    for _ in range(3):
        drain()
        assert message_of(run).delivery_count == 0
        assert Message.objects.activate(run.id)


@pytest.mark.rule("26.8")
@pytest.mark.parametrize(
    "step",
    [
        lambda flow: flow.step("a", int),
        lambda flow: flow.wait("a"),
        lambda flow: flow.sleep("a", timedelta(days=1)),
        lambda flow: flow.call("a", noted(1, run_after=timedelta(days=1))),
    ],
    ids=["step", "wait", "sleep", "call"],
)
def test_replaying_does_not_reset_the_attempts(step):
    def flow_of(flow):
        try:
            step(flow)
        finally:
            fail()

    run = start(flow_of)
    drain(limit=10)

    assert done == ["failure"] * ATTEMPTS
    assert failure_of(run).startswith("MaxDeliveryCountExceeded")


@pytest.mark.rule("26.8")
@pytest.mark.parametrize(
    ("step", "failure"),
    [
        (
            lambda flow: flow.step("a", fail, Reject("No")),
            "StepFailed: step 'a' failed: Reject: No",
        ),
        (lambda flow: flow.wait("a", 0), "WaitTimeout: the event 'a' did not arrive in time"),
        (
            lambda flow: cancel(flow.id) and flow.wait("a"),
            "Cancelled: the run was cancelled at step 'a'",
        ),
    ],
)
def test_uncaught_outcome_makes_a_dead_letter_at_once(step, failure):
    run = start(step)

    assert len(drain()) == 1
    assert failure_of(run) == failure


@pytest.mark.rule("26.25")
def test_new_step_runs_and_removed_steps_are_ignored(clock):
    run = start(lambda flow: [flow.step("old", note, "old"), flow.sleep("removed", 60)])
    drain()

    deploy(run, lambda flow: flow.step("new", note, "new"))
    clock.advance(60)
    drain()

    assert (value_of(run), done) == ("new", ["old", "new"])


@pytest.mark.rule("26.25")
def test_version_is_1_only_for_runs_that_had_passed_it():
    def old(flow):
        flow.wait("first")
        flow.wait("second")

    def new(number, flow):
        flow.wait("first")
        version = flow.version("tax", number)
        flow.wait("second")
        return version

    before, past = runs = [start(old), start(old)]
    send(past, "first")
    drain()

    for number, event in ((2, "first"), (3, "second")):
        for run in runs:
            deploy(run, partial(new, number))
            send(run, event)
        drain()

    assert (value_of(before), value_of(past)) == (2, 1)


@pytest.mark.rule("26.25")
@pytest.mark.any_database
def test_early_event_does_not_make_a_new_run_an_old_one():
    run = start(lambda flow: [flow.version("tax", 2), flow.wait("go")])
    send(run, "go", "early")

    drain()

    assert value_of(run) == [2, "early"]


@pytest.mark.rule("26.26")
def test_limit_counts_steps_but_not_children_or_unused_events(monkeypatch):
    assert replay.MAX_STEPS == 10_000
    monkeypatch.setattr(replay, "MAX_STEPS", 3)

    def flow_of(flow):
        flow.gather("all", [noted(0)] * 4)
        for number in count(1):
            flow.step(f"step {number}", note, number)

    run = start(flow_of)
    send(run, "unused")
    drain()

    assert done == [0, 0, 0, 0, 1, 2]
    assert "Step 'step 3' exceeds the limit of 3 steps: use gather()" in failure_of(run)


@pytest.mark.rule("26.26")
@pytest.mark.any_database
def test_limit_ends_a_run_whose_names_change_in_every_delivery(monkeypatch):
    monkeypatch.setattr(replay, "MAX_STEPS", 5)
    numbers = count()
    run = start(lambda flow: [flow.step(f"step {next(numbers)}", int), fail()])

    drain(limit=10)

    assert "Step 'step 5' exceeds the limit" in failure_of(run)


@pytest.mark.rule("26.25")
@pytest.mark.parametrize(
    "earlier", [{}, rare({"mqlite.workflow": "child"}), rare({"imported_from": "another"})]
)
def test_call_of_a_task_that_became_a_workflow_is_a_run(make_queue, earlier):
    make_queue("other")
    run = start(lambda flow: flow.step("a", note, flow.wait("go")))
    overwrite(Message.objects.all(), properties={"backend": "default", **earlier})
    broken.add("event")
    drain()
    assert send(run, "go", "event")
    drain()

    assert failure_of(run).startswith("StepFailed")
    with pytest.raises(RedriveRefused):
        DeadLetter.objects.redrive([run.id], into="other")
    assert (DeadLetter.objects.purge([run.id]), Step.objects.count()) == (1, 0)

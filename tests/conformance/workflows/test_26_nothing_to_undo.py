"""26 A workflow with `compensates=False` has no work in doubt, and its children can be stopped."""

import pytest
from asgiref.sync import sync_to_async
from django.core.management import call_command
from django.db import connection

from django_mqlite import Retry
from django_mqlite.models import Message
from django_mqlite.queue.upkeep.sweeps import release_worker
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch, cancel, resume, workflow
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.recovery import cancellation
from tests.support.operations import overwrite
from tests.support.runs import (
    ATTEMPTS,
    any_plain_workflow,
    any_workflow,
    broken,
    child,
    children_of,
    claim,
    crash,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    failure_of,
    flaky,
    lose_leases,
    message_of,
    mqlite,
    nested,
    note,
    noted,
    redrive,
    saga,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("26.43")


def reporting(work):
    """Return a workflow that returns the classes of the errors that it catches."""

    def flow_of(flow):
        try:
            return work(flow)
        except StepFailed as error:
            flow.step("mail", note, "mail")
            return [outcome.error_class for outcome in error.outcomes]

    return flow_of


def working(how, function):
    if how == "child":
        return lambda flow: flow.call("work", child(function, timeout=10))
    return lambda flow: getattr(flow, how)("work", function, flow.context)


def die(context):
    note("work")
    assert release_worker("default", context.message.locked_by, reason="gone", limit=100)


@pytest.fixture
def hang(clock):
    def hang(context):
        note("work")
        clock.advance(11)
        raise OSError("no reply")

    return hang


# Interrupted work


@pytest.mark.parametrize(
    ("how", "error"),
    [
        ("step", "WorkerDied"),
        ("step", "TimeoutError"),
        ("atomic_step", "TimeoutError"),
        ("child", "WorkerDied"),
        ("child", "TimeoutError"),
    ],
)
def test_interrupted_work_fails_after_its_attempts(how, error, hang):
    work = working(how, die if error == "WorkerDied" else hang)
    run = start(reporting(work), compensates=False, timeout=10)

    drain()

    assert (value_of(run), done) == ([error], [*["work"] * ATTEMPTS, "mail"])


@pytest.mark.parametrize("how", ["step", "child"])
def test_failure_after_an_interruption_is_not_in_doubt(how):
    work = working(how, lambda context: fail() if done else die(context))
    run = start(reporting(work), compensates=False)

    drain()

    assert value_of(run) == ["OSError"]


@pytest.mark.parametrize("own_limit", [None, 1])
def test_extra_delivery_gives_no_other_step_a_further_attempt(own_limit):
    def twice(flow):
        reporting(working("step", die))(flow)
        flow.step("next", fail)

    run = start(twice, compensates=False, max_attempts=own_limit)

    drain()

    attempts = own_limit or ATTEMPTS
    assert done == [*["work"] * attempts, "mail", *["failure"] * attempts]
    assert message_of(run).max_delivery_count == (own_limit or 0)


def test_uncounted_retry_of_a_last_attempt_runs_the_step_again():
    def work(context):
        return note("again") if done else fail(Retry(delay=5, counts=False))

    run = start(working("step", work), compensates=False, max_attempts=1)

    drain()

    assert value_of(run) == "again"


@workflow(compensates=False, timeout=10, retry_on=ConnectionError)
def picky(flow):
    return reporting(lambda flow: flow.step("work", picky_steps.pop()))(flow)


@workflow(compensates=False, timeout=10, backoff=lambda error, result: None)
def impatient(flow):
    return flow.step("work", picky_steps[0])


picky_steps = []


def test_timeout_that_is_not_retried_raises_step_failed(hang):
    picky_steps[:] = [lambda: hang(None)] * 2
    run = picky.enqueue()

    drain()

    assert (value_of(run), done) == (["TimeoutError"], ["work", "mail"])


@pytest.mark.parametrize("error", ["TimeoutError", "OSError"])
def test_step_that_backoff_gives_up_fails_and_can_be_retried(error, hang):
    picky_steps[:] = [fail if error == "OSError" else lambda: hang(None)]
    run = impatient.enqueue()
    drain()
    assert failure_of(run).startswith(f"StepFailed: step 'work' failed: {error}")

    picky_steps[:] = [lambda: "fixed"]
    redrive(run)
    drain()

    assert (value_of(run), len(done)) == ("fixed", 1)


@workflow(backoff=lambda error, result: 1 if result.attempts < 2 else None)
def two_attempts_each(flow):
    return [flow.step(name, flaky, name) for name in "ab"]


def test_backoff_function_counts_the_attempts_of_each_step():
    run = two_attempts_each.enqueue()

    drain()

    assert (value_of(run), done) == ([None, None], ["a", "b"])


def test_run_that_is_discarded_at_work_is_not_in_doubt():
    def work(context):
        return "again" if done else [note("work"), Message.objects.discard(context.message.pk)]

    run = start(working("step", work), compensates=False, max_attempts=1)
    drain()
    assert message_of(run).explain().code == "dead_lettered"

    redrive(run)
    drain()

    assert value_of(run) == "again"


def test_run_in_doubt_names_the_option_and_goes_on_with_it():
    run = start(reporting(working("child", die)))
    drain()
    assert "compensates=False" in failure_of(run)
    assert "`compensates=False`" in mqlite("why", run.id)

    overwrite(Message.objects.filter(message_id=run.id), subject=any_plain_workflow.module_path)
    redrive(run)
    drain()

    assert message_of(run).result == ["WorkerDied"]


def test_option_must_be_a_boolean():
    with pytest.raises(TypeError, match="compensates must be True or False, not 'no'"):
        workflow(compensates="no")


# Child workflows


def test_child_workflow_keeps_its_own_doubt_and_can_still_compensate():
    broken.add("ship")
    order = nested(saga(lambda flow: flow.step("ship", crash, "ship")))
    run = start(reporting(lambda flow: flow.call("order", order)), compensates=False)
    drain()
    inner = Message.objects.get(pk=children_of(run)[0])
    assert (len(value_of(run)), inner.explain().code) == (1, "in_doubt")

    assert resume(inner, "failed")
    drain()

    assert done == ["charge", "mail", "refund"]


def test_child_workflow_cannot_be_resumed_after_an_ancestor_has_compensated():
    broken.add("ship")
    shipping = nested(lambda flow: flow.step("ship", crash, "ship"))
    middle = nested(lambda flow: flow.call("shipping", shipping), compensates=False)
    start(saga(lambda flow: flow.call("middle", middle)))
    drain()
    broken.clear()

    assert not resume(Message.objects.latest("pk"), "retry")

    assert (drain(), done) == ([], ["charge", "refund"])


def test_doubt_that_an_earlier_release_has_stored_can_be_resumed():
    run = start(working("child", die))
    drain()
    Step.objects.filter(kind="state").update(value='{"compensates": false}')

    assert resume(run, "done", 7)
    drain()

    assert value_of(run) == 7


@pytest.mark.parametrize("end", ["crashes", "is discarded"])
def test_parent_compensates_for_a_child_with_nothing_to_undo(end):
    def reading(flow):
        flow.step("read", int)
        if end == "crashes":
            crash("between steps")
        else:
            Message.objects.discard(flow.context.message.pk)

    broken.add("between steps")
    run = start(saga(lambda flow: flow.call("read", nested(reading, compensates=False))))

    drain()

    assert (failure_of(run).partition(":")[0], done) == ("StepFailed", ["charge", "refund"])


# Cancellation


def throttled(context):
    fail(Retry(delay=600, counts=False))


def fan_out(kind, calls):
    if kind == "batch":
        return batch(calls)
    run = start(lambda flow: flow.gather("pages", calls), compensates=False)
    deliver()
    return run


KINDS = pytest.mark.parametrize("kind", ["gather", "batch"])


@KINDS
def test_cancellation_drops_waiting_retries(kind):
    run = fan_out(kind, [noted("read"), child(throttled), child(lambda context: fail())])
    drain(retries=False)

    cancel(run)
    drain()

    assert (failure_of(run).partition(":")[0], done) == ("Cancelled", ["read", *["failure"] * 2])


@KINDS
def test_child_that_fails_after_the_cancellation_is_dropped_at_once(kind):
    run = fan_out(kind, [child(throttled), noted("unstarted")])
    running = claim()
    cancel(run)
    drain(retries=False)

    deliver(running)
    drain(retries=False)

    assert (failure_of(run).partition(":")[0], done) == ("Cancelled", ["failure"])


@KINDS
def test_child_of_a_dead_worker_does_not_start_again_before_the_sweep(kind):
    run = fan_out(kind, [noted("read")])
    claim()
    cancel(run)
    lose_leases()

    deliver()
    drain()

    assert (failure_of(run).partition(":")[0], done) == ("Cancelled", [])


def test_running_task_does_not_delay_the_cancellation_of_a_distant_workflow(monkeypatch):
    monkeypatch.setattr(cancellation, "PROMPT_BATCH", 1)  # cancel() reaches no child
    run = fan_out("gather", [nested(saga(lambda flow: flow.wait("event"))), noted("read")])
    deliver()
    claim()

    cancel(run)
    drain(retries=False)

    assert done == ["charge", "refund"]


def test_shielded_children_keep_their_retries():
    def shielded(flow):
        with flow.shield():
            return flow.call("page", child(lambda context: note("read") if done else fail()))

    run = start(shielded, compensates=False)
    drain(retries=False)

    cancel(run)
    drain()

    assert value_of(run) == "read"


def test_delivery_of_code_without_the_option_makes_the_run_cautious_again():
    run = fan_out("gather", [child(lambda context: note("read") if done else fail())])
    overwrite(Message.objects.filter(message_id=run.id), subject=any_workflow.module_path)
    drain(retries=False)
    Message.objects.activate(run.id)
    drain(retries=False)

    cancel(run)
    drain()

    assert message_of(run).result == ["read"]


@pytest.mark.postgresql_only("a pool has few connections")
@pytest.mark.django_db(transaction=True)
def test_check_of_a_retry_leaves_an_async_child_no_connection():
    has_connection = []

    async def stream(context):
        has_connection.append(await sync_to_async(lambda: connection.connection is not None)())
        raise Retry(delay=0)

    batch([child(stream, max_attempts=2)])

    call_command("runworker", "--burst", "--threads=2", verbosity=0)

    assert has_connection == [False, False]

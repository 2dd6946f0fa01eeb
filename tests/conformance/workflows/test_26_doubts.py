"""26 Work that has returned has succeeded, and interrupted work waits for an operator."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import date

import pytest
from asgiref.sync import async_to_sync
from django.db import OperationalError, connection
from django.tasks.signals import task_enqueued
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject
from django_mqlite.management.terminal.output import Output
from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import ReturnValueRefused
from django_mqlite.testing import drain
from django_mqlite.worker.running.interrupts import Interruption
from django_mqlite.workflows import StepFailed, aresume, batch, cancel, resume
from django_mqlite.workflows.display.retry_advice import retry_advice
from django_mqlite.workflows.models import Step
from tests.support.runs import (
    any_task,
    broken,
    child,
    children_of,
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
    mqlite,
    nested,
    note,
    noted,
    redrive,
    saga,
    start,
    value_of,
)

HOW = pytest.mark.parametrize("how", ["step", "child"])


def shipping(how, ship, **options):
    """Start the saga; `ship` takes the context of the step's run, or of the child."""
    if how == "step":
        return start(saga(lambda flow: flow.step("ship", ship, flow.context)), **options)
    return start(saga(lambda flow: flow.call("ship", child(ship, **options))))


def first_then(first, then):
    """Return a function that ships and calls `first` once, and afterwards only calls `then`."""

    def ship(context):
        if "ship" in done:
            return then()
        note("ship")
        return first(context)

    return ship


def crash(context):
    assert Message.objects.release(context.message.pk, seen=context.message.lease_fingerprint)


def in_doubt(how, then=lambda: note("again")):
    run = shipping(how, first_then(crash, then), max_attempts=1)
    drain()
    assert (message_of(run).explain().code, done) == ("in_doubt", ["charge", "ship"])
    return run


# The function has returned


@pytest.mark.rule("26.40")
@pytest.mark.parametrize("kind", ["task", "atomic", "coroutine", "workflow"])
@pytest.mark.parametrize("value", [date(2026, 1, 31), object(), "x" * 2**20], ids=type)
def test_child_that_returns_any_value_is_not_refunded(kind, value):
    async def ship_async(context):
        return [note("ship"), value][1]

    def ship(context):
        return [note("ship"), value][1]

    call = {"coroutine": child(ship_async), "workflow": nested(ship)}.get(kind)
    call = call or child(ship, atomic=kind == "atomic")
    seen = []
    run = start(saga(lambda flow: seen.append(flow.call("ship", call))))
    drain()

    assert (value_of(run), done) == (None, ["charge", "ship"])
    assert seen[0] == value if isinstance(value, date) else "missing value" in repr(seen[0])


@pytest.mark.rule("26.40")
def test_value_of_a_child_that_was_not_stored_raises_when_used(caplog):
    run = start(lambda flow: flow.call("label", child(lambda context: object())).url)
    drain()

    assert failure_of(run).startswith("StepFailed: step 'label' failed: ReturnValueRefused in #")
    assert "the task returned a value (object) that cannot be stored" in caplog.text
    assert "done at" in (shown := mqlite("show", run.id))
    assert "Unsupported type" in shown
    result = any_task.get_result(Message.objects.get(pk=children_of(run)[0]).message_id)
    assert result.status == "SUCCESSFUL"
    with pytest.raises(ReturnValueRefused, match="Unsupported type"):
        str(result.return_value)


@pytest.mark.rule("26.40")
@HOW
def test_work_that_returns_after_its_timeout_has_succeeded(how, clock, caplog):
    run = shipping(
        how, lambda context: [clock.advance(11), note("ship")], timeout=10, max_attempts=1
    )

    drain()

    assert (value_of(run), done) == ([None, "ship"], ["charge", "ship"])
    assert "returned after its timeout, and has succeeded" in caplog.text


@pytest.mark.rule("26.40")
def test_run_whose_function_returns_after_its_timeout_has_succeeded(clock):
    run = start(lambda flow: [flow.step("a", note, "a"), clock.advance(11)], timeout=10)

    assert (deliver(), value_of(run)) == (None, ["a", None])


def catch_the_interruption(context):
    delivery = context.message.delivery
    delivery.code.request_interruption(Interruption, is_final=True)
    with suppress(Interruption):
        delivery.raise_interruption()


def fail_a_query():
    with suppress(OperationalError), connection.wrap_database_errors:
        raise connection.Database.OperationalError("interrupted")


@pytest.mark.rule("26.40", "26.41")
@HOW
@pytest.mark.parametrize(
    "notice",
    [
        lambda context: context.should_stop,
        lambda context: context.message.lease.lost,
        lambda context: ThreadPoolExecutor().submit(lambda: context.message.lease.lost).result(),
        lambda context: fail_a_query(),
        catch_the_interruption,
    ],
    ids=["should_stop", "lease.lost", "in a thread", "cancelled query", "interruption"],
)
def test_work_that_the_timeout_has_cut_short_is_in_doubt(how, notice, clock):
    def ship(context):
        clock.advance(11)
        context.message.delivery.claim.lose()  # as the worker's watcher does
        notice(context)

    run = shipping(how, ship, timeout=10, max_attempts=1)
    drain()

    assert (message_of(run).explain().code, done) == ("in_doubt", ["charge"])


# In doubt


@pytest.mark.rule("26.41")
@HOW
@pytest.mark.parametrize("interruption", ["crash", "timeout"])
@pytest.mark.parametrize(
    ("attempts", "error"), [(1, None), (2, ConnectionError()), (3, Reject("AlreadyShipped"))]
)
def test_interrupted_work_that_never_succeeds_is_not_refunded(
    how, interruption, attempts, error, clock
):
    first = crash if interruption == "crash" else lambda context: [clock.advance(11), 1 / 0]
    run = shipping(how, first_then(first, lambda: fail(error)), max_attempts=attempts, timeout=10)

    drain()

    why = message_of(run).explain()
    assert (why.code, why.facts["step"], why.facts["children"]) == (
        "in_doubt", "ship", children_of(run)
    )  # fmt: skip
    assert "In doubt: step 'ship'" in mqlite("show", run.id)
    assert "refund" not in done


@pytest.mark.rule("26.41")
@HOW
def test_interrupted_work_that_then_succeeds_is_not_in_doubt(how):
    run = shipping(how, first_then(crash, lambda: "parcel"))

    drain()

    assert value_of(run) == "parcel"


@pytest.mark.rule("26.41")
@HOW
@pytest.mark.parametrize("error", [ConnectionError(), TimeoutError("timed out")], ids=repr)
def test_work_that_only_raises_is_refunded(how, error):
    run = shipping(how, lambda context: fail(error), timeout=10)

    drain()

    assert (done[-1], resume(run, "done")) == ("refund", False)


@pytest.mark.rule("26.41")
def test_crash_in_an_earlier_step_leaves_no_doubt_about_a_later_one():
    def middle(flow):
        flow.step("label", first_then(crash, int), flow.context)
        flow.step("hand over", fail)

    start(saga(middle))
    drain()

    assert done[-1] == "refund"


@pytest.mark.rule("26.41")
def test_interrupted_atomic_step_is_not_in_doubt(clock):
    step = first_then(lambda context: [clock.advance(11), 1 / 0], fail)
    start(saga(lambda flow: flow.atomic_step("book", step, flow.context)), timeout=10)

    drain()

    assert done[-1] == "refund"


@pytest.mark.rule("26.41")
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("moment", ["before its start", "while it runs", "after a crash"])
def test_discarded_child_is_in_doubt_after_an_interruption(moment, is_cancelled):
    run = start(saga(lambda flow: flow.call("ship", noted("ship"))))
    deliver()
    if moment != "before its start":
        claim()
    if moment == "after a crash":
        lose_leases()

    Message.objects.discard(children_of(run)[0])
    if is_cancelled:
        cancel(run)
    drain()

    assert ("refund" in done) == (moment == "before its start")
    assert ("refund" in done) != failure_of(run).startswith("InDoubt: step 'ship' was interrupted")


@pytest.mark.rule("26.41")
def test_child_workflow_that_is_discarded_after_its_shipment_is_in_doubt():
    inner = nested(lambda flow: [flow.step("ship", note, "ship"), flow.wait("delivered")])
    run = start(saga(lambda flow: flow.call("dispatch", inner)))
    drain()

    Message.objects.discard(children_of(run)[0])
    drain()
    assert done == ["charge", "ship"]

    assert resume(run, "done", "delivered")
    drain()
    assert value_of(run) == "delivered"


@pytest.mark.rule("26.41")
@HOW
def test_doubt_survives_a_redrive_whose_attempts_fail(how):
    run = in_doubt(how, then=fail)

    DeadLetter.objects.filter(queue="default").retry()
    drain()

    assert (message_of(run).explain().code, done[2:]) == ("in_doubt", ["failure"])


@pytest.mark.rule("26.41")
def test_doubt_survives_the_purge_of_the_child():
    run = in_doubt("child")

    DeadLetter.objects.purge(children_of(run))
    redrive(run)
    drain()

    assert (message_of(run).explain().code, done[2:]) == ("in_doubt", [])
    with pytest.raises(ValueError, match="cannot run again"):
        resume(run, "retry")
    assert resume(run, "done")


@pytest.mark.rule("26.41")
@pytest.mark.parametrize("atomic", [False, True])
def test_crash_is_remembered_longer_than_the_errors_of_its_child(atomic, clock):
    def ship(context):
        if "ship" not in done:
            note("ship")
            clock.advance(11)
        fail()

    calls = [
        child(ship, atomic=atomic, max_attempts=25, timeout=10),
        noted("slow", run_after=10**6),
    ]
    run = start(saga(lambda flow: flow.gather("parcels", calls)))
    drain()

    assert DeadLetter.objects.purge(children_of(run)) == 1
    clock.advance(10**6)
    drain()

    assert (done[-1], failure_of(run).partition(":")[0]) == ("slow", "InDoubt")


@pytest.mark.rule("26.41")
def test_child_that_fails_after_its_return_is_in_doubt():
    def ship(context):
        context.batch.add([noted("invoice", queue_name="default", group_id="order")])
        note("ship")

    run = start(saga(lambda flow: flow.call("ship", child(ship))), group_id="order")
    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["charge", "ship"], "InDoubt")


@pytest.mark.rule("26.41")
def test_child_workflow_in_doubt_stops_its_parent_whatever_its_last_error():
    def dispatch(flow):
        if "ship" in done:
            raise LookupError
        flow.step("ship", first_then(crash, fail), flow.context)

    run = start(saga(lambda flow: flow.call("dispatch", nested(dispatch))))
    drain()

    assert (done, "stopped halfway" in failure_of(run)) == (["charge", "ship"], True)


@pytest.mark.rule("26.41")
def test_step_that_crashed_under_an_earlier_release_is_in_doubt():
    run = in_doubt("step", then=fail)
    state = Step.objects.get(kind="state")
    state.value = json.dumps({"begun": ["ship"], "ordinal": state.ordinal})
    state.save()

    assert message_of(run).explain().code == "in_doubt"
    redrive(run)
    drain()

    assert failure_of(run).startswith("InDoubt")


@pytest.mark.rule("26.41")
def test_batch_counts_an_interrupted_member_as_failed():
    batch([child(crash, max_attempts=1)], then=counting())

    drain()

    assert done == [(0, 1)]


# The operator's decision


@pytest.mark.rule("26.42")
@HOW
@pytest.mark.parametrize(
    ("outcome", "effects", "end"),
    [("done", [], "null"), ("failed", ["refund"], None), ("retry", ["again"], '"again"')],
)
def test_operator_resumes_a_run_in_doubt(how, outcome, effects, end):
    run = in_doubt(how)

    assert resume(run, outcome)
    assert not resume(run, "failed")
    DeadLetter.objects.filter(queue="default").retry()  # must not undo the decision
    drain()
    DeadLetter.objects.filter(queue="default").retry()
    drain()

    assert done[2:] == effects
    assert json.dumps(value_of(run)) == end if end else "StepFailed" in failure_of(run)


@pytest.mark.rule("26.42")
@HOW
def test_work_that_is_resumed_as_done_returns_the_given_value(how):
    run = in_doubt(how)

    answer = mqlite("resume-run", run.id, "done", '{"parcel": 7}', "--yes")
    drain()

    assert (answer, value_of(run)) == (f"#{message_of(run).pk} was resumed.\n", {"parcel": 7})
    with pytest.raises(SystemExit, match="1"):
        mqlite("resume-run", run.id, "failed", "--yes")


@pytest.mark.rule("26.42")
@HOW
def test_work_that_was_resumed_as_failed_is_no_longer_in_doubt(how):
    ship = first_then(crash, fail)
    run = start(
        lambda flow: (
            flow.step("a", ship, flow.context)
            if how == "step"
            else flow.call("a", child(ship, max_attempts=1))
        ),
        max_attempts=1,
    )
    drain()
    assert async_to_sync(aresume)(run, "failed")
    drain()

    redrive(run)
    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["ship", "failure"], "StepFailed")


@pytest.mark.rule("26.42")
def test_children_in_doubt_are_decided_one_by_one():
    def crashes_once(name):
        return child(
            lambda c: note(name) if name in done else [note(name), crash(c)], max_attempts=1
        )

    broken.add("refused")
    seen = []

    def flow_of(flow):
        try:
            flow.gather("parcels", [*map(crashes_once, "abc"), noted("refused")])
        except Reject as error:
            seen.extend(outcome.value for outcome in error.outcomes if outcome.succeeded)

    run = start(flow_of)
    drain()
    a, b, c, refused = children_of(run)
    broken.clear()

    with pytest.raises(ValueError, match=f"{refused} is not a child in doubt"):
        resume(run, "done", children=[a, refused])
    assert resume(run, "done", "found", children=[a])
    assert "in doubt: 1" in mqlite("resume-run", run.id, "retry", f"--child={b}", "--yes")
    drain()
    assert message_of(run).explain().facts["children"] == [c]
    assert resume(run, "failed")
    drain()

    assert (value_of(run), seen, done) == (None, ["found", "b"], [*"abc", "b"])


@pytest.mark.rule("26.42")
@pytest.mark.parametrize("inner", ["step", "child"])
@pytest.mark.parametrize(("outcome", "effects"), [("done", []), ("failed", ["refund"])])
def test_decision_about_a_child_workflow_resumes_its_ancestors(inner, outcome, effects):
    def dispatch(flow):
        if inner == "step":
            return flow.step("ship", crash, flow.context)
        return flow.call("ship", child(crash, max_attempts=1))

    middle = nested(lambda flow: flow.call("b", nested(dispatch, max_attempts=1)))
    run = start(saga(lambda flow: flow.call("a", middle)))
    drain()
    innermost = Message.objects.get(pk=children_of(run)[0] + 1)
    with pytest.raises(ValueError, match=f"resume #{innermost.pk}"):
        resume(Message.objects.get(pk=children_of(run)[0]), outcome)

    assert resume(innermost, outcome)
    drain()

    assert done[1:] == effects
    assert effects or value_of(run) is None


@pytest.mark.rule("26.42")
@pytest.mark.parametrize(
    ("arguments", "error"),
    [(["maybe"], ValueError), (["failed", 1], ValueError), (["done", object()], TypeError)],
)
def test_invalid_decision_changes_nothing(arguments, error):
    run = in_doubt("child")

    with pytest.raises(error):
        resume(run, *arguments)

    assert message_of(run).explain().code == "in_doubt"


@pytest.mark.rule("26.42")
def test_decision_is_not_stored_if_a_newer_run_has_the_unique_key():
    step = first_then(crash, int)
    run = start(lambda flow: flow.step("a", step, flow.context), max_attempts=1, unique="order")
    drain()
    start(lambda flow: flow.wait("go"), unique="order")

    with pytest.raises(ValueError, match="unique key"):
        resume(run, "done")

    assert message_of(run).explain().code == "in_doubt"


@pytest.mark.rule("26.42")
def test_child_workflow_is_not_resumed_after_its_parent_has_refunded():
    def dispatch(flow):
        flow.step("label", Message.objects.discard, flow.context.message.pk)
        flow.step("ship", note, "ship")

    run = start(saga(lambda flow: flow.call("dispatch", nested(dispatch))))
    drain()
    inner = Message.objects.get(pk=children_of(run)[0])
    assert resume(run, "failed")

    for _ in range(2):
        assert not resume(inner, "done")
        drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.42")
def test_confirmed_retry_does_not_follow_another_operators_refund(monkeypatch):
    run = in_doubt("step")
    monkeypatch.setattr(Output, "confirm", lambda *args: [resume(run, "failed"), drain()])

    with pytest.raises(SystemExit, match="1"):
        mqlite("resume-run", run.id, "retry")
    drain()

    assert done[2:] == ["refund"]


@pytest.mark.rule("26.42")
def test_only_the_step_that_has_ended_the_run_can_be_reopened():
    def middle(flow):
        with suppress(StepFailed):
            flow.step("sms", note, "sms")
        flow.step("ship", crash, flow.context)

    broken.add("sms")
    run = start(saga(middle), max_attempts=1)
    drain()

    assert not resume(run, "reopen", step="sms")
    assert message_of(run).explain().code == "in_doubt"


@pytest.mark.rule("26.42")
@pytest.mark.parametrize("outcome", ["done", "failed", "retry"])
def test_queries_of_a_decision_do_not_grow_with_the_children(outcome):
    def queries(count):
        run = start(lambda flow: flow.gather("all", [noted("a")] * count))
        deliver()
        ids = [message.pk for message in Message.objects.claim("default", limit=count)]
        Message.objects.filter(pk__in=ids).discard()
        Message.objects.activate(run.id)
        with CaptureQueriesContext(connection) as captured:
            deliver()
            assert resume(run, outcome)
        drain()
        return len(captured)

    assert queries(30) < queries(2) + 10  # libSQL redrives in small batches


@pytest.mark.rule("26.41", "26.42")
@pytest.mark.parametrize(("outcome", "effects"), [("done", ["label"]), ("failed", ["refund"])])
def test_child_that_ran_while_its_run_was_discarded_is_in_doubt(outcome, effects):
    run = start(saga(lambda flow: flow.gather("parcel", [noted("ship"), noted("label")])))
    deliver()
    running = claim()
    run.discard()
    drain()
    assert message_of(run).explain().facts["children"] == [running.pk]

    assert resume(run, outcome)
    drain()

    assert done[1:] == effects


@pytest.mark.rule("26.41")
def test_advice_follows_the_doubt():
    run = in_doubt("child")
    assert "continue with `mqlite resume-run`" in mqlite("cancel-run", run.id, "--yes")

    redrive(*children_of(run))
    drain()

    assert "no longer in doubt, and a retry resumes it" in message_of(run).explain().text


# The run has stopped before it has looked at its children


def crash_run(moment, ship):
    """Start the saga, and let its only attempt crash at that moment; `ship` has one attempt too."""

    def middle(flow):
        def crash_once(**kwargs):
            task_enqueued.disconnect(crash_once)
            crash(flow.context)

        if moment == "before it waits" and done == ["charge"]:
            task_enqueued.connect(crash_once)
        return flow.call("ship", child(ship, max_attempts=1))

    run = start(saga(middle), max_attempts=1)
    deliver()
    deliver()
    if moment == "when it wakes":
        Message.objects.activate(run.id)
        claim()
        lose_leases()
    assert failure_of(run).startswith("MaxDeliveryCountExceeded")
    return run


MOMENT = pytest.mark.parametrize("moment", ["before it waits", "when it wakes"])


@pytest.mark.rule("26.41", "26.42")
@MOMENT
@pytest.mark.parametrize(
    ("outcome", "effects"), [("done", []), ("failed", ["refund"]), ("retry", ["again"])]
)
def test_interrupted_child_of_a_crashed_run_is_in_doubt(moment, outcome, effects):
    run = crash_run(moment, first_then(crash, lambda: note("again")))
    why = message_of(run).explain()
    assert (why.code, why.facts.get("children")) == ("in_doubt", children_of(run))

    assert resume(run, outcome)
    drain()

    assert done == ["charge", "ship", *effects]
    assert message_of(run).state == ("dead_lettered" if outcome == "failed" else "completed")


@pytest.mark.rule("26.41")
@MOMENT
def test_failed_child_of_a_crashed_run_is_not_in_doubt(moment):
    run = crash_run(moment, lambda context: fail())

    assert (message_of(run).explain().code, resume(run, "done")) == ("dead_lettered", False)


@pytest.mark.rule("26.41")
def test_child_whose_own_retry_fails_is_still_in_doubt():
    run = in_doubt("child", then=fail)

    redrive(*children_of(run))
    drain()

    assert (message_of(run).explain().code, done[2:]) == ("in_doubt", ["failure"])


@pytest.mark.rule("26.41")
def test_child_of_a_step_that_a_deployment_has_removed_is_not_in_doubt():
    ship = child(first_then(crash, lambda: note("again")), max_attempts=1)
    run = start(lambda flow: flow.call("ship", ship))
    deliver()

    deploy(run, lambda flow: [flow.step("refund", note, "refund"), fail(Reject("NoStock"))])
    drain()

    assert (message_of(run).explain().code, resume(run, "retry")) == ("dead_lettered", False)
    assert done == ["ship", "refund", "failure"]


@pytest.mark.rule("26.42")
def test_decision_keeps_the_redrive_that_a_crash_has_cut_short():
    calls = [noted("ship"), noted("label")]
    run = start(saga(lambda flow: flow.gather("parcel", calls)), max_attempts=1)
    deliver()
    claim()
    run.discard()
    drain()
    redrive(run)
    claim()
    lose_leases()

    assert resume(run, "done")
    drain()

    assert (done, message_of(run).state) == (["charge", "label"], "completed")


@pytest.mark.rule("26.41")
@pytest.mark.parametrize("has_other_doubts", [False, True])
def test_retry_of_the_last_child_in_doubt_names_its_stopped_run(has_other_doubts):
    calls = [child(crash, max_attempts=1)] * (1 + has_other_doubts)
    run = start(lambda flow: flow.gather("parcels", calls))
    drain()

    advice = retry_advice("default", children_of(run)[:1])

    assert any("resumes it" in line for line in advice) != has_other_doubts


@pytest.mark.rule("26.42")
def test_decision_about_one_child_leaves_its_siblings_alone():
    broken.add("label")
    calls = [*[child(crash, max_attempts=1)] * 2, noted("label")]
    run = start(saga(lambda flow: flow.gather("parcels", calls)))
    drain()
    first, second, _ = children_of(run)
    broken.clear()

    assert resume(run, "failed", children=[first])
    assert message_of(run).explain().facts["children"] == [second]
    assert resume(run, "done")
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.41")
def test_known_doubts_do_not_hide_a_child_that_has_failed_again(monkeypatch):
    monkeypatch.setattr("django_mqlite.workflows.recovery.doubts.QUERY_SIZE", 1)
    run = start(lambda flow: flow.gather("parcels", [child(crash, max_attempts=1)] * 2))
    drain()

    redrive(children_of(run)[1])
    drain()

    assert message_of(run).explain().facts["children"] == children_of(run)

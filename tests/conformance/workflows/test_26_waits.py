"""26 A run waits for events and for time, and can be cancelled or discarded."""

from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from django_mqlite import Reject, timing
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.workflows import (
    Cancelled,
    StepFailed,
    WaitTimeout,
    acancel,
    asend,
    batch,
    cancel,
    send,
)
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.sweep import sweep
from tests.support.runs import (
    child,
    children_of,
    counting,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    failure_of,
    message_of,
    nested,
    note,
    noted,
    rare,
    redrive,
    start,
    steps_of,
    value_of,
)

WAITS = pytest.mark.parametrize(
    "wait",
    [
        lambda flow: flow.wait("a"),
        rare(lambda flow: flow.wait("a", timedelta(days=1))),
        lambda flow: flow.sleep("a", timedelta(days=1)),
        lambda flow: flow.call("a", noted("child", run_after=timedelta(days=1))),
    ],
    ids=["wait", "timeout", "sleep", "call"],
)


@pytest.mark.rule("26.9")
@WAITS
def test_waiting_run_holds_no_lease_or_slot_and_does_not_expire(clock, wait):
    Queue.objects.configure("default", max_in_flight=1)
    run, other = start(wait, ttl=60), start(lambda flow: "ran")

    drain()
    clock.advance(3600)
    drain()

    message = message_of(run)
    assert message.state in ("deferred", "scheduled")
    assert (bool(message.lock_token), value_of(other)) == (False, "ran")


@pytest.mark.rule("26.9")
def test_waiting_run_keeps_its_unique_key_and_its_place():
    run = start(lambda flow: note(flow.wait("go")), unique="order", group_id="customer")
    start(lambda flow: note("next"), group_id="customer")
    drain()

    assert (start(lambda flow: note("twin"), unique="order").id, done) == (run.id, [])

    send(run, "go", "first")
    drain()
    assert done == ["first", "next"]


@pytest.mark.rule("26.10")
@WAITS
@pytest.mark.any_database
def test_suspension_passes_except_exception_and_runs_no_later_step(wait):
    def flow_of(flow):
        try:
            wait(flow)
        except Exception:  # noqa: BLE001
            note("caught")
        finally:
            note("finally")
            flow.step("clean up", note, "cleaned up")

    run = start(flow_of)
    drain(raise_errors=True)

    assert (done, steps_of(run)) == (["finally"], {"a": "open"})


@pytest.mark.rule("26.10")
def test_step_in_a_finally_block_runs_once_at_the_end():
    def flow_of(flow):
        try:
            flow.wait("go")
        finally:
            flow.step("clean up", note, "cleaned up")

    run = start(flow_of)
    drain()
    send(run, "go")
    drain()

    assert (value_of(run), done) == (None, ["cleaned up"])


@pytest.mark.rule("26.10")
def test_returning_after_catching_a_suspension_is_an_error():
    def flow_of(flow):
        with suppress(BaseException):
            flow.wait("go")

    run = start(flow_of)

    assert len(drain()) == 1
    assert "caught its suspension at step 'go' and returned: catch Exception" in failure_of(run)


@pytest.mark.rule("26.10")
@WAITS
@pytest.mark.parametrize("place", ["step", rare("atomic_step"), "transaction"])
@pytest.mark.any_database
def test_wait_inside_a_step_or_a_transaction_is_an_error(wait, place):
    def swallowing(flow):
        with suppress(BaseException):
            wait(flow)

    def flow_of(flow):
        if place == "transaction":
            transaction.atomic(wait)(flow)
        getattr(flow, place)("outer", swallowing, flow)

    run = start(flow_of)

    assert (len(drain()), steps_of(run), Message.objects.count()) == (1, {}, 1)
    cure = "a transaction: end that first" if place == "transaction" else "step 'outer': move it"
    assert failure_of(run).startswith(f"WorkflowError: Step 'a' is inside {cure}")


@pytest.mark.rule("26.18")
def test_event_belongs_to_one_run_and_one_name():
    run, other = start(lambda flow: flow.wait("go")), start(lambda flow: flow.wait("go"))
    drain()

    assert send(run, "stop", 1)
    assert drain() == []
    assert send(run.id, "go", 2)
    drain()

    assert (value_of(run), steps_of(other)) == (2, {"go": "open"})


@pytest.mark.rule("26.18")
@pytest.mark.parametrize("moment", ["before the start", "during a step", "while it waits"])
def test_first_event_counts_whenever_it_arrives(moment):
    def send_twice(when):
        if when == moment:
            note((send(run, "go", "first"), async_to_sync(asend)(run, "go", "second")))

    run = start(lambda flow: [flow.step("a", send_twice, "during a step"), flow.wait("go")][1])
    send_twice("before the start")
    drain()
    send_twice("while it waits")
    drain()

    assert (value_of(run), done) == ("first", [(True, False)])


@pytest.mark.rule("26.18")
@pytest.mark.parametrize("reach", [partial(send, name="go"), cancel], ids=["send", "cancel"])
def test_run_that_is_suspending_notices_an_event_and_a_cancel(reach):
    def flow_of(flow):
        try:
            flow.wait("go")
        finally:
            reach(flow.id)

    run = start(flow_of)
    deliver()

    assert message_of(run).state == "active"


@pytest.mark.rule("26.18")
@pytest.mark.rule("26.20")
def test_send_and_cancel_return_false_after_the_end():
    runs = [start(lambda flow: None), start(lambda flow: fail(Reject("No"))), "unknown"]
    drain()

    assert [(send(run, "go"), cancel(run)) for run in runs] == [(False, False)] * 3
    assert not Step.objects.exclude(kind="state").exists()


def waiting_twice(flow):
    try:
        outcome = flow.wait("go", 60)
    except WaitTimeout as error:
        outcome = f"no {error.step}"
    flow.wait("end")
    return outcome


@pytest.mark.rule("26.19")
def test_none_is_an_event_and_no_timeout_follows(clock):
    run = start(waiting_twice)
    drain()

    send(run, "go")
    clock.advance(60)
    drain()
    send(run, "end")
    drain()

    assert value_of(run) is None


@pytest.mark.rule("26.19")
def test_timeout_is_recorded_and_no_event_follows(clock):
    run = start(waiting_twice)
    drain()
    clock.advance(60)
    drain()

    assert not send(run, "go", "late")
    send(run, "end")
    drain()

    assert value_of(run) == "no go"


@pytest.mark.rule("26.19")
@pytest.mark.rule("26.23")
@pytest.mark.parametrize(("method", "state"), [("wait", "timed_out"), ("sleep", "done")])
@pytest.mark.parametrize("form", [rare("duration"), rare("datetime"), "countdown"])
def test_deadline_is_fixed_when_first_reached(clock, method, state, form):
    def flow_of(flow):
        now = timing.moment(timing.now_ms())
        limits = {
            "duration": 60,
            "datetime": now + timedelta(seconds=60),
            "countdown": (started + 60_000 - timing.now_ms()) / 1000,  # negative in the end
        }
        getattr(flow, method)("a", limits[form])

    started, run = timing.now_ms(), start(flow_of)
    drain()
    clock.advance(59)
    assert Message.objects.run_now(run.id)
    drain()
    assert steps_of(run) == {"a": "open"}

    clock.advance(2)
    drain()
    assert steps_of(run) == {"a": state}


@pytest.mark.rule("26.19")
@pytest.mark.any_database
def test_sleep_until_the_past_ends_at_once():
    run = start(lambda flow: flow.sleep("a", datetime(1960, 1, 1)))  # noqa: DTZ001

    assert (len(drain()), value_of(run)) == (1, None)


@pytest.mark.rule("26.23")
@WAITS
def test_waking_a_run_early_or_twice_changes_nothing(wait):
    def stored():
        messages = Message.objects.order_by("pk").values_list("state", "visible_at")
        return list(messages), list(Step.objects.order_by("position", "name").values())

    run = start(wait)
    drain()
    before = stored()

    for _ in range(2):
        assert Message.objects.run_now(run.id) or Message.objects.activate(run.id)
        assert len(drain(raise_errors=True)) == 1

    assert stored() == before


def compensating(step):
    def flow_of(flow):
        try:
            step(flow)
        except Cancelled as error:
            flow.step("undo", note, f"undo {error.step}")
            flow.call("apologize", noted("sorry"))
            return "cancelled"

    return flow_of


@pytest.mark.rule("26.20")
@WAITS
def test_cancel_is_raised_once_at_the_current_wait(wait):
    run = start(compensating(wait))
    drain()
    open_children = children_of(run)

    assert (cancel(run), async_to_sync(acancel)(run)) == (True, False)
    drain()

    assert (value_of(run), done) == ("cancelled", ["undo a", "sorry"])
    discarded = DeadLetter.objects.filter(dead_letter_reason="Discarded")
    assert [letter.pk for letter in discarded] == open_children


@pytest.mark.rule("26.20")
@pytest.mark.parametrize(
    "step",
    [
        lambda flow: flow.step("a", note, "a"),
        rare(lambda flow: flow.atomic_step("a", note, "a")),
        lambda flow: flow.gather("a", [noted("a")]),
        rare(lambda flow: flow.gather("a", [])),
        lambda flow: flow.wait("a"),
        rare(lambda flow: flow.sleep("a", 0)),
    ],
    ids=["step", "atomic", "gather", "empty", "wait", "sleep"],
)
def test_cancel_during_a_step_is_raised_at_the_next_one(step):
    run = start(compensating(lambda flow: [flow.step("running", cancel, flow.id), step(flow)]))

    drain()

    assert (value_of(run), done) == ("cancelled", ["undo a", "sorry"])
    assert steps_of(run)["running"] == "done"


@pytest.mark.rule("26.20")
@pytest.mark.parametrize("error", [StepFailed, WaitTimeout])
def test_cancel_spares_the_steps_that_handle_a_failure(error):
    def steps(flow):
        try:
            flow.wait("a", 0) if error is WaitTimeout else flow.step("a", fail, Reject("No"))
        except error:
            flow.step("first", cancel, flow.id)
            try:
                raise KeyError
            except KeyError:
                flow.atomic_step("refund", note, "refund")
        flow.step("b", note, "b")

    run = start(compensating(steps))
    drain()

    assert (value_of(run), done[-3:]) == ("cancelled", ["refund", "undo b", "sorry"])


@pytest.mark.rule("26.20")
def test_cancel_does_not_wait_for_a_scheduled_run():
    run = start(compensating(lambda flow: flow.step("a", fail)), run_after=3600)
    drain(retries=False)

    cancel(run)
    drain(retries=False)

    assert value_of(run) == "cancelled"


@pytest.mark.rule("26.20")
@pytest.mark.parametrize("first", ["event", "child"])
def test_cancel_keeps_an_outcome_that_came_first(first):
    def steps(flow):
        value = flow.wait("a") if first == "event" else flow.call("a", child(lambda context: 7))
        flow.step(f"after {value}", fail)

    run = start(compensating(steps))
    deliver()
    send(run, "a", 7) if first == "event" else deliver()

    cancel(run)
    drain()

    assert done == ["undo after 7", "sorry"]


@pytest.mark.rule("26.20")
@pytest.mark.any_database
def test_cancelled_gather_shows_which_children_have_succeeded():
    def flow_of(flow):
        try:
            flow.gather("book", [noted("flight"), noted("hotel", run_after=60)])
        except Cancelled as error:
            return [outcome.value for outcome in error.outcomes]

    run = start(flow_of)
    drain()

    cancel(run)
    drain()

    assert value_of(run) == ["flight", None]


@pytest.mark.rule("26.20")
def test_event_after_a_cancel_is_refused():
    run = start(compensating(lambda flow: flow.wait("a")))
    drain()

    assert (cancel(run), send(run, "a")) == (True, False)


@pytest.mark.rule("26.20")
@pytest.mark.any_database
def test_cancelled_run_without_another_step_succeeds():
    run = start(lambda flow: flow.step("last", cancel, flow.id))

    drain()

    assert value_of(run) is True


@pytest.mark.rule("26.20")
@pytest.mark.parametrize("members", [0, 2])
def test_cancelled_batch_runs_neither_members_nor_callback(members):
    result = batch([noted("member")] * members, then=counting())

    assert cancel(result)
    drain()

    assert (failure_of(result), done) == ("Cancelled: the batch was cancelled", [])


def tree(flow):
    branch = nested(lambda flow: flow.gather("leaves", [noted("leaf", run_after=60)] * 3))
    try:
        flow.gather("branches", [noted("quick"), branch])
    except Exception:  # noqa: BLE001
        flow.step("undo", note, "undo")


@pytest.mark.rule("26.21")
def test_discard_stops_open_descendants_in_batches_without_compensation(clock):
    run = start(tree)
    drain()

    run.discard()
    totals = [DeadLetter.objects.count()]
    while sweep("default", limit=1):
        totals.append(DeadLetter.objects.count())
    clock.advance(60)

    assert (sorted(set(totals)), drain(), done) == ([1, 2, 3, 4, 5], [], ["quick"])
    assert set(DeadLetter.objects.values_list("dead_letter_reason", flat=True)) == {"Discarded"}


@pytest.mark.rule("26.21")
@pytest.mark.parametrize("with_children", [False, rare(True)])
def test_purge_before_the_sweep_stops_the_descendants_too(clock, with_children):
    run = start(tree)
    drain()
    ids = [message_of(run).pk, *(children_of(run) if with_children else ())]

    run.discard()
    if with_children:  # purge() would select only the run, the one dead letter so far
        assert Message.objects.filter(pk__in=ids).delete()[0] == 3
    else:
        assert DeadLetter.objects.purge(ids) == 1
    clock.advance(60)

    assert (drain(), done) == ([], ["quick"])


@pytest.mark.rule("26.22")
def test_redrive_after_a_discard_resumes_the_descendants(clock):
    run = start(tree)
    drain()
    run.discard()
    drain()

    redrive(run)
    drain(raise_errors=True)
    assert done == ["quick"]  # the leaves keep their due time
    clock.advance(60)
    drain(raise_errors=True)

    assert (value_of(run), done) == (None, ["quick", "leaf", "leaf", "leaf"])

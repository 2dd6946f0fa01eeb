"""26 Bulk redrives leave compensated work alone, and failed runs lose nothing."""

from contextlib import suppress
from functools import partial

import pytest

from django_mqlite import Reject
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.workflows import Cancelled, StepFailed, WaitTimeout, batch, cancel, resume, send
from tests.support.runs import (
    broken,
    children_of,
    counting,
    crash,
    default_queue,  # noqa: F401
    deploy,
    done,
    failure_of,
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


def shipping(flow):
    return flow.call("ship", noted("ship"))


def release(flow):
    flow.version("warehouse", 2)
    flow.step("release", note, "release")


def redrive_all(*, force=False, discarded=False, **conditions):
    broken.clear()
    letters = DeadLetter.objects.filter(**conditions)
    if discarded:
        letters = letters.filter(dead_letter_reason="Discarded")
    count = letters.retry(force=force, discarded=discarded)
    drain()
    return count


@pytest.mark.rule("26.30")
@pytest.mark.parametrize("options", [{}, {"error_class": "Reject"}], ids=str)
@pytest.mark.parametrize("place", ["child", "grandchild", "purged", "completed"])
def test_bulk_redrive_does_not_ship_a_refunded_order(options, place):
    def flow_of(flow):
        with suppress(*[StepFailed] * (place == "completed")):
            saga(lambda f: f.call("a", nested(shipping)) if place == "grandchild" else shipping(f))(
                flow
            )

    broken.add("ship")
    run = start(flow_of)
    drain()
    if place == "purged":
        DeadLetter.objects.purge([run.id])

    count = redrive_all(**options)

    assert done == ["charge", "refund"]
    assert DeadLetter.objects.get(error_class="Reject").pk in count.moved_on
    assert count.kept == count.moved_on


@pytest.mark.rule("26.30")
def test_grandchild_is_not_redriven_behind_the_back_of_a_waiting_root(clock):
    broken.add("ship")
    calls = [nested(shipping), noted("slow", run_after=60)]
    start(saga(lambda flow: flow.gather("all", calls)))
    drain()

    assert len(redrive_all(error_class="Reject").moved_on) == 1
    assert redrive_all() == 2
    clock.advance(60)
    drain()

    assert done == ["charge", "ship", "slow"]


@pytest.mark.rule("26.30")
def test_failed_run_keeps_the_outcome_of_a_redriven_child():
    broken.add("ship")
    run = start(shipping)
    drain()

    assert redrive_all(error_class="Reject") == 1
    assert Message.objects.filter(pk__in=children_of(run), state="completed").delete()[0] == 1
    redrive_all()

    assert [value_of(run)] == done == ["ship"]


@pytest.mark.rule("26.30")
@pytest.mark.parametrize("has_callback", [True, False])
def test_cancelled_batch_sends_no_mail_unless_forced(has_callback, make_queue):
    make_queue("other")
    result = batch([noted("mail")] * 2, then=counting() if has_callback else None)
    cancel(result)
    drain()
    members = tuple(children_of(result))

    assert redrive_all().moved_on == (message_of(result).pk,)
    assert redrive_all(discarded=True).moved_on == members
    assert DeadLetter.objects.redrive(members, into="other").moved_on == members
    assert "has moved on (2;" in mqlite("redrive", "default", "--reason", "Discarded")
    mqlite("redrive", "default", "--yes", "--force")
    drain()
    assert done == []

    mqlite("redrive", "default", "--reason", "Discarded", "--force")
    drain()
    assert done == ["mail"] * 2


@pytest.mark.rule("26.30")
@pytest.mark.parametrize(("has_callback", "effects"), [(True, [(0, 1)]), (False, ["mail"])])
def test_failed_member_is_redriven_unless_a_callback_has_run(has_callback, effects):
    broken.add("mail")
    batch([noted("mail")], then=counting() if has_callback else None)
    drain()

    redrive_all()

    assert done == effects


@pytest.mark.rule("26.22")
def test_refund_that_has_only_begun_keeps_the_shipment_closed():
    broken.update(["ship", "refund"])
    start(saga(shipping, refund=lambda flow: flow.step("refund", crash, "refund")))
    drain()

    redrive_all()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("refund", [None, lambda flow: flow.call("refund", noted("refund"))])
@pytest.mark.parametrize("also_broken", ["", "release"])
def test_failed_refund_is_resumed_although_cleanup_has_followed(refund, also_broken):
    def flow_of(flow):
        try:
            saga(shipping, refund=refund)(flow)
        finally:
            release(flow)

    broken.update(["ship", "refund", also_broken])
    start(flow_of)
    drain()

    for _ in range(2):
        redrive_all()

    assert sorted(done) == ["charge", "refund", "release"]


def refund_or_alert(flow, how="step", end=None):
    try:
        flow.step("refund", note, "refund") if how == "step" else flow.call(
            "refund", noted("refund")
        )
    except StepFailed as error:
        flow.version("pager", 2)
        flow.step("alert", note, "alert")
        if end:
            raise end from error
        raise
    flow.step("mail", note, "mail")


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("how", ["step", "call"])
@pytest.mark.parametrize("end", [None, Reject("BankIsDown")], ids=["raise", "another error"])
def test_failed_refund_is_resumed_although_an_alert_has_followed(how, end):
    broken.update(["ship", "refund"])
    run = start(saga(shipping, refund=partial(refund_or_alert, how=how, end=end)))
    drain()
    redrive(run)  # during the outage
    drain()
    assert done == ["charge", "alert"]

    for _ in range(2):
        redrive_all()

    assert done == ["charge", "alert", "refund", "mail"]
    assert failure_of(run).startswith("StepFailed: step 'ship' failed")


@pytest.mark.rule("26.22")
def test_run_that_returns_after_its_resumed_refund_has_no_warning():
    def flow_of(flow):
        try:
            flow.wait("packed", 0)
        except WaitTimeout, Cancelled:
            refund_or_alert(flow)
        return "refunded"

    broken.add("refund")
    run = start(flow_of)
    drain()

    redrive_all()

    assert (value_of(run), done) == ("refunded", ["alert", "refund", "mail"])
    assert "Warning" not in mqlite("show", run.id)


@pytest.mark.rule("26.22")
def test_refund_that_a_voucher_has_replaced_is_not_resumed():
    def refund(flow):
        try:
            flow.step("refund", note, "refund")
        except StepFailed:
            flow.step("voucher", note, "voucher")

    broken.update(["ship", "refund", "voucher"])
    start(saga(shipping, refund=refund))
    drain()

    for _ in range(2):
        redrive_all(force=True, error_class="StepFailed")

    assert done == ["charge", "voucher"]


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("block", ["returns", "names Cancelled"])
def test_fallback_with_its_own_refund_is_not_resumed(block):
    def returns(flow):
        flow.step("charge", note, "charge")
        try:
            shipping(flow)
        except StepFailed:
            try:
                flow.step("courier", note, "ship")
            except StepFailed:
                flow.step("refund", note, "refund")
                raise
            return "by courier"

    def names_cancelled(flow):
        try:
            shipping(flow)
        except StepFailed, Cancelled:
            saga(lambda flow: flow.step("courier", note, "ship"))(flow)

    broken.add("ship")
    start(returns if block == "returns" else names_cancelled)
    drain()

    redrive_all(force=True, error_class="StepFailed")

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.42")
@pytest.mark.parametrize("how", ["step", "call"])
def test_operator_can_retry_a_failed_step_outside_a_cleanup(how):
    broken.add("refund")
    run = start(partial(refund_or_alert, how=how))
    drain()
    redrive_all()
    assert done == ["alert"]

    assert "rejected on purpose" in mqlite("show", run.id)
    assert not resume(run, "reopen", step="alert")
    assert not resume(run, "retry", step="refund")
    assert "was resumed" in mqlite("resume-run", run.id, "reopen", "--step=refund", "--yes")
    drain()

    assert (value_of(run), done) == (None, ["alert", "refund", "mail"])


@pytest.mark.rule("26.22")
def test_failed_fallback_is_not_resumed_after_the_refund():
    def either(flow):
        try:
            shipping(flow)
        except StepFailed:
            flow.step("courier", note, "ship")

    broken.add("ship")
    start(saga(either))
    drain()

    redrive_all()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.31")
@pytest.mark.parametrize(
    ("middle", "effects"),
    [
        (shipping, ["inner refund", "refund"]),
        (lambda flow: flow.step("ship", crash, "ship"), ["ship"]),
    ],
    ids=["failed refund", "crash"],
)
def test_parent_stops_with_a_child_workflow_that_is_halfway(middle, effects):
    broken.update(["ship", "inner refund"])
    inner = nested(saga(middle, prefix="inner "))
    run = start(saga(lambda flow: flow.call("a", nested(lambda flow: flow.call("b", inner)))))
    drain()
    assert (done[2:], "stopped halfway" in failure_of(run)) == ([], True)

    broken.clear()
    redrive(run)
    drain()

    assert done[2:] == effects


@pytest.mark.rule("26.31")
def test_parent_compensates_once_the_halfway_child_is_purged():
    broken.update(["ship", "inner refund"])
    run = start(saga(lambda flow: flow.call("a", nested(saga(shipping, prefix="inner ")))))
    drain()

    DeadLetter.objects.purge(children_of(run))
    redrive_all()

    assert done[2:] == ["refund"]


@pytest.mark.rule("26.31")
def test_member_finishes_its_refund_after_its_batch_has_ended():
    broken.update(["ship", "refund"])
    batch([nested(saga(shipping))], then=counting())
    drain()

    redrive_all()

    assert done == ["charge", (0, 1), "refund"]


@pytest.mark.rule("26.32")
@pytest.mark.parametrize("stop", ["failed", "discarded"])
@pytest.mark.parametrize(("act", "end"), [(partial(send, name="paid"), "ship"), (cancel, "refund")])
def test_run_that_can_be_resumed_keeps_an_event_and_a_cancel(stop, act, end, clock):
    broken.update(["charge"] * (stop == "failed"))
    run = start(saga(lambda flow: [flow.wait("paid", 60), shipping(flow)]))
    drain()
    run.discard()

    assert act(run)
    assert drain() == []
    clock.advance(3600)
    redrive_all(discarded=stop == "discarded")

    assert done == ["charge", end]
    assert (send(run, "other"), cancel(run)) == (False, False)


@pytest.mark.rule("26.31")
@pytest.mark.parametrize(
    ("fails", "effects"),
    [(["ship", "undo"], ["release", "undo"]), (["release"], ["ship", "release"])],
    ids=["block that returns", "finally"],
)
def test_parent_waits_for_the_last_duties_of_its_child(fails, effects):
    def inner(flow):
        try:
            return shipping(flow)
        except StepFailed:
            flow.step("undo", note, "undo")
            return "undone"
        finally:
            release(flow)

    broken.update(fails)
    start(saga(lambda flow: flow.call("a", nested(inner))))
    drain()

    redrive_all()

    assert done[1:] == effects


@pytest.mark.rule("26.30")
def test_query_with_one_match_is_still_a_bulk_redrive():
    broken.add("ship")
    start(saga(shipping))
    drain()
    ids = DeadLetter.objects.filter(error_class="Reject").values_list("pk", flat=True)

    for given in (ids, [*ids, "unknown"]):
        assert DeadLetter.objects.redrive(given).moved_on == (ids[0],)


@pytest.mark.rule("26.30")
def test_refunded_run_is_not_replayed_under_other_code():
    run = start(saga(lambda flow: [flow.wait("approval", 0), shipping(flow)]))
    drain()
    deploy(run, saga(shipping))

    assert (redrive_all().moved_on, done) == ((message_of(run).pk,), ["charge", "refund"])

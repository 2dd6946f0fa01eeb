"""26 A cancellation lets begun work end, reaches children first, and spares compensation."""

from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import pytest
from django.core.management import CommandError
from django.db import transaction

from django_mqlite.testing import drain
from django_mqlite.workflows import Cancelled, WaitTimeout, batch, cancel, send
from django_mqlite.workflows.recovery import cancellation
from tests.support.runs import (
    ATTEMPTS,
    broken,
    child,
    claim,
    counting,
    crash,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    fail,
    failure_of,
    flaky,
    forget_starts,
    message_of,
    mqlite,
    nested,
    note,
    noted,
    saga,
    start,
    value_of,
)


def packing(flow):
    flow.wait("packed")


def in_finally(flow, work, release):
    try:
        work()
    finally:
        release()


def in_context_manager(flow, work, release):
    @contextmanager
    def held():
        yield
        release()

    with held():
        work()


def in_exit_stack(flow, work, release):
    with ExitStack() as stack:
        stack.callback(release)
        work()


def in_shield(flow, work, release):
    with flow.shield():
        with flow.shield():
            work()
        release()


@pytest.mark.rule("26.29")
@pytest.mark.parametrize("block", [in_finally, in_context_manager, in_exit_stack, in_shield])
def test_cleanup_finishes_after_a_cancel_during_the_work(block, clock):
    def flow_of(flow):
        def release():
            flow.step("unlock", note, "unlock")
            flow.sleep("pause", 60)
            flow.call("release", noted(flow.wait("confirmed")))

        block(flow, partial(flow.step, "work", cancel, flow.id), release)
        flow.step("next", note, "next")

    run = start(flow_of)
    assert len(drain()) <= 2
    assert "first finishes the shielded step “pause”" in message_of(run).explain().text
    clock.advance(60)
    drain()
    assert send(run, "confirmed", "release")
    drain()

    assert done == ["unlock", "release"]
    assert failure_of(run) == "Cancelled: the run was cancelled at step 'next'"


@pytest.mark.rule("26.29")
def test_blocks_around_drain_do_not_shield_a_run():
    cancel(run := start(lambda flow: flow.step("a", note, "a")))

    with suppress(Cancelled):
        in_finally(None, partial(fail, Cancelled("elsewhere")), drain)

    assert failure_of(run).startswith("Cancelled")


@pytest.mark.rule("26.29")
@pytest.mark.parametrize("cause", ["timeout", "cancel"])
@pytest.mark.parametrize("refund", ["not started", "awaits a retry", "workflow"])
@pytest.mark.parametrize("has_state", [True, False], ids=["current", "suspended by 0.2.0"])
def test_cancel_spares_a_refund_by_a_child(cause, refund, has_state, clock):
    call = {
        "not started": noted("refund", run_after=60),
        "awaits a retry": child(lambda c: note("refund") if c.attempt > 1 else 1 / 0),
        "workflow": nested(lambda flow: [flow.sleep("a", 60), flow.step("b", note, "refund")]),
    }[refund]

    def middle(flow):
        if cause == "cancel":
            flow.step("cancel", cancel, flow.id)
        flow.wait("packed", 0)

    run = start(saga(middle, refund=lambda flow: flow.call("refund", call)))
    drain(retries=False)
    if not has_state:
        forget_starts()

    assert cancel(run)
    drain(retries=False)
    clock.advance(60)
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.29")
def test_wait_for_another_approver_can_be_cancelled():
    def approve(flow):
        try:
            flow.wait("manager", 0)
        except WaitTimeout:
            if flow.wait("director"):
                return
            raise

    run = start(saga(approve))
    drain()
    cancel(run)
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.27")
@pytest.mark.parametrize("how", ["step", "crash", "child", "step in 0.2.0"])
def test_charge_that_awaits_a_retry_ends_and_is_refunded(how):
    def flow_of(flow):
        if how == "child":
            flow.call("pay", child(lambda context: flaky("pay")))
        else:
            flow.step("pay", crash if how == "crash" else flaky, "pay")
        try:
            flow.step("ship", note, "ship")
        except Cancelled:
            flow.step("refund", note, "refund")

    broken.update(["pay"] if how == "crash" else [])
    run = start(flow_of)
    deliver()
    if how == "child":
        deliver()
    if how == "step in 0.2.0":
        forget_starts()
    broken.clear()

    cancel(run)
    drain()

    assert done == ["pay", "refund"]


@pytest.mark.rule("26.27")
@pytest.mark.parametrize("how", ["step", "child"])
def test_last_failure_reaches_a_block_that_only_catches_cancelled(how):
    def flow_of(flow):
        try:
            flow.step("a", fail) if how == "step" else flow.call("a", child(lambda c: fail()))
        except Cancelled:
            flow.call("undo", noted("undo"))
        finally:
            flow.step("close", int)
        return flow.step("after", note, "after")

    run = start(flow_of)
    drain(retries=False)

    cancel(run)
    drain(retries=False)
    assert done == ["failure"]  # the backoff still applies
    drain()

    assert (done, value_of(run)) == ([*["failure"] * ATTEMPTS, "undo", "after"], "after")


@pytest.mark.rule("26.27")
def test_inserted_step_does_not_take_the_cancel_from_the_refund():
    run = start(saga(packing))
    drain()
    deploy(run, lambda flow: [flow.step("new", note, "new"), saga(packing)(flow)])

    cancel(run)
    drain()

    assert done == ["charge", "new", "refund"]


@pytest.mark.rule("26.28")
@pytest.mark.parametrize(("fails", "end"), [(False, "ship"), (True, "refund")])
def test_running_child_ends_before_its_parent_decides(fails, end):
    broken.update(["ship"] * fails)
    run = start(saga(lambda flow: flow.call("ship", noted("ship"))))
    deliver()
    running = claim()

    cancel(run)
    assert len(drain()) == 1
    assert "waits for 1 of its calls" in message_of(run).explain().text
    deliver(running)
    drain()

    assert done == ["charge", end]


@pytest.mark.rule("26.28")
@pytest.mark.parametrize("reach", [1, 250], ids=["by deliveries", "at once"])
def test_descendants_compensate_from_the_inside_out(reach, monkeypatch, clock):
    monkeypatch.setattr(cancellation, "PROMPT_BATCH", reach)
    late = [noted("task", run_after=60), nested(saga(packing, prefix="late "), run_after=60)]
    inner = nested(saga(lambda flow: flow.gather("a", late), prefix="inner "))
    middle = nested(saga(lambda flow: flow.call("a", inner), prefix="middle "))
    run = start(saga(lambda flow: flow.call("a", middle)))
    drain()

    cancel(run)
    drain()
    clock.advance(60)

    assert (drain(), done[3:]) == ([], ["inner refund", "middle refund", "refund"])
    assert failure_of(run).startswith("Cancelled")


@pytest.mark.rule("26.28")
def test_cancelled_batch_ends_running_members_and_starts_nothing():
    adding = child(lambda context: [context.batch.add([noted("added")]), note("running")])
    result = batch([child(lambda context: fail()), nested(saga(packing)), adding], then=counting())
    deliver()
    deliver()
    running = claim()

    cancel(result)
    drain()
    assert message_of(result).state == "deferred"
    deliver(running)
    drain()

    assert done == ["failure", "charge", "refund", "running"]
    assert failure_of(result).startswith("Cancelled")


@pytest.mark.rule("26.20")
@pytest.mark.parametrize("is_child", [False, True])
def test_run_that_has_swallowed_cancelled_can_be_cancelled_again(is_child):
    def stubborn(flow):
        try:
            flow.wait("first")
        except Exception:  # noqa: BLE001
            flow.wait("second")

    run = start(saga(lambda flow: flow.call("a", nested(stubborn)) if is_child else stubborn(flow)))
    drain()

    for effects in (["charge"], ["charge", "refund"]):
        assert (cancel(run), cancel(run)) == (True, False)
        drain()
        assert done == effects


@pytest.mark.rule("26.20")
@pytest.mark.parametrize("options", [{}, {"debounce": 5}, {"group_id": "g"}], ids=str)
def test_cancelled_run_gives_up_its_unique_key_at_once(options, clock):
    old = start(packing, unique="remind", **options)
    drain()

    with transaction.atomic():
        cancel(old)
        new = start(lambda flow: flow.step("remind", note, "reminder"), unique="remind", **options)
    clock.advance(5)
    drain()

    assert (value_of(new), failure_of(old).partition(":")[0]) == ("reminder", "Cancelled")


@pytest.mark.rule("26.20")
def test_command_cancels_a_run_once():
    run = start(saga(packing))
    drain()

    assert "was asked to cancel" in mqlite("cancel-run", run.id, "--yes")
    with pytest.raises((CommandError, SystemExit)):
        mqlite("cancel-run", run.id, "--yes")
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.27")
def test_removed_step_does_not_delay_a_cancel():
    run = start(saga(lambda flow: [flow.step("removed", int), packing(flow)]))
    drain()
    deploy(run, saga(lambda flow: [packing(flow), flow.step("ship", note, "ship")]))

    send(run, "packed")
    cancel(run)
    drain()

    assert done == ["charge", "refund"]

"""26 A run with a version is judged by its history and by what the replay executes."""

from contextlib import suppress
from functools import partial
from itertools import count

import pytest
from django.contrib.auth.models import Group

from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, Cancelled, StepFailed, cancel, send
from django_mqlite.workflows.replaying import look_ahead
from tests.support.runs import (
    any_task,
    broken,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    failure_of,
    flaky,
    message_of,
    note,
    noted,
    redrive,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("26.33")


def flag_first(flow, flag):
    return flag and flow.version("provider", 2) == 2


def version_first(flow, flag):
    return flow.version("provider", 2) == 2 and flag


def order(flow, *, is_new=flag_first, flag=True, before=lambda flow: None, pay=note):
    before(flow)
    name = "charge-new" if is_new(flow, flag) else "charge"
    flow.step(name, pay, name)
    flow.wait("go")
    return flow.step("ship", note, "ship")


def waiting_order(**options):
    run = start(partial(order, **options))
    drain()
    send(run, "go")
    return run


def reason_of(run):
    why = message_of(run).explain()
    assert why.code == "unknown_version"
    return why.facts["warning"]


@pytest.mark.parametrize("is_new", [flag_first, version_first])
@pytest.mark.parametrize("pay", [note, flaky], ids=["charged", "charge attempted"])
def test_worker_whose_flag_is_off_does_not_charge_again(is_new, pay):
    run = start(code := partial(order, is_new=is_new, pay=pay))
    deliver()
    send(run, "go")

    deploy(run, partial(code, flag=False))
    Message.objects.run_now(run.id)
    drain(retries=False)
    assert "flow.version('provider', 2), but this code" in reason_of(run)
    assert "reaches step 'charge'" in reason_of(run)

    deploy(run, code)
    drain()
    assert (value_of(run), done) == ("ship", ["charge-new", "ship"])


@pytest.mark.parametrize("is_new", [flag_first, version_first])
def test_worker_whose_flag_is_on_does_not_charge_again(is_new):
    run = waiting_order(is_new=is_new, flag=False)

    deploy(run, partial(order, is_new=is_new))
    drain(retries=False)
    deploy(run, partial(order, is_new=is_new, flag=False))
    drain()

    assert (value_of(run), done) == ("ship", ["charge", "ship"])


INSERTED = {
    "step": lambda flow: flow.step("a", note, "a"),
    "child": lambda flow: flow.call("a", noted("a")),
    "gather": lambda flow: list(flow.gather("a", [noted("a")])),
    "wait": lambda flow: [flow.sleep("pause", 0), flow.atomic_step("a", note, "a")],
    "value passed on": lambda flow: flow.step("b", str, flow.step("a", note, "a")),
    "query": lambda flow: [flow.step("a", note, "a"), Group.objects.count()],
    "progress": lambda flow: [flow.step("a", note, "a"), flow.context.set_progress(0.5)],
    "new version": lambda flow: [flow.step("a", note, "a"), flow.version("other", 2)],
}


@pytest.mark.parametrize("inserted", INSERTED.values(), ids=INSERTED)
@pytest.mark.parametrize("place", ["before", "after"])
def test_steps_that_are_inserted_beside_a_version_run_once(inserted, place):
    run = waiting_order()
    after = {"is_new": lambda flow, flag: [flag_first(flow, flag), inserted(flow)][0]}

    deploy(run, partial(order, **({"before": inserted} if place == "before" else after)))
    drain(retries=False)

    assert (value_of(run), done, run.errors) == ("ship", ["charge-new", "a", "ship"], [])


def catch_all(flow):
    with suppress(BaseException):
        flow.step("a", note, "a")
        Group.objects.create(name="after a")


@pytest.mark.parametrize(
    "before",
    [
        lambda flow: flow.step("a", note, "a").upper(),
        lambda flow: [flow.step("a", note, "a"), Group.objects.create(name="after a")],
        lambda flow: [flow.step("a", note, "a"), any_task.enqueue(0)],
        lambda flow: [flow.step("a", note, "a"), Group.objects.get(name="made by a")],
        catch_all,
    ],
    ids=["uses the value", "writes", "enqueues", "needs the effect", "catches everything"],
)
def test_inserted_step_in_doubt_waits_for_a_version(before):
    run = waiting_order()
    deploy(run, partial(order, before=before))
    drain(retries=False)
    assert "reaches step 'a' without it (it is older, a flag differs, or" in reason_of(run)
    assert (Group.objects.count(), Message.objects.count()) == (0, 1)

    deploy(run, partial(order, before=lambda flow: flow.version("a", 2) == 2 and before(flow)))
    drain()

    assert (value_of(run), done) == ("ship", ["charge-new", "ship"])


def test_code_after_the_runs_wait_is_not_executed():
    def code(flow, flag):
        flow.step("charge-new" if flag_first(flow, flag) else "charge", int)
        flow.wait("go")
        note("after the wait")

    run = start(partial(code, flag=True))
    drain()

    deploy(run, partial(code, flag=False))
    Message.objects.activate(run.id)
    deliver()

    assert ("'charge'" in reason_of(run), done) == (True, [])


def test_failed_inserted_step_makes_a_dead_letter_that_resumes():
    run = waiting_order()
    broken.add("a")
    deploy(run, partial(order, before=INSERTED["step"]))
    drain(retries=False)
    assert failure_of(run).startswith("StepFailed: step 'a' failed")

    broken.clear()
    redrive(run)
    drain()

    assert done == ["charge-new", "a", "ship"]


def test_run_that_is_cancelled_at_an_inserted_wait_compensates():
    def code(flow, waits):
        try:
            for name in waits:
                flow.wait(name)
            flow.version("provider", 2)
            flow.wait("go")
        except Cancelled, StepFailed:
            flow.step("release", note, "release")

    run = start(partial(code, waits=[]))
    drain()
    deploy(run, partial(code, waits=["approved"]))
    cancel(run)

    drain(retries=False)

    assert (value_of(run), done) == (None, ["release"])


def test_version_in_the_code_that_is_not_executed_does_not_end_the_run():
    def code(flow, flag):
        if flag and flow.version("provider", 2) == 2:
            flow.call("charge-new", Call(any_task.using(run_after=60), 0))

    run = start(partial(code, flag=True))
    drain()

    deploy(run, partial(code, flag=False))
    Message.objects.activate(run.id)
    deliver()

    assert "returns without that call" in reason_of(run)


def test_endless_new_steps_end_at_the_limit(monkeypatch):
    assert look_ahead.MAX_INSERTED == 1_000
    monkeypatch.setattr(look_ahead, "MAX_INSERTED", 3)
    run = waiting_order()

    deploy(run, lambda flow: [flow.step(f"step {number}", note, number) for number in count()])
    drain(retries=False)

    assert ("'step 0'" in reason_of(run), done) == (True, ["charge-new"])


def test_branch_that_begins_with_a_wait_is_not_replaced():
    def code(flow, flag):
        if is_new := version_first(flow, flag):
            flow.sleep("3-D Secure", 0)
        flow.step(name := "charge-new" if is_new else "charge", note, name)
        flow.wait("go")

    run = start(partial(code, flag=True))
    drain()

    deploy(run, partial(code, flag=False))
    send(run, "go")
    drain(retries=False)

    assert ("instead of 'charge-new'" in reason_of(run), done) == (True, ["charge-new"])


def test_inserted_step_does_not_let_other_code_end_the_run():
    run = start(order)
    drain()
    deploy(run, partial(order, before=INSERTED["step"]))
    Message.objects.activate(run.id)
    drain()

    deploy(run, INSERTED["step"])
    send(run, "go")
    drain(retries=False)

    assert "returns without that call" in reason_of(run)


def test_wait_can_be_inserted_in_a_run_that_has_no_wait():
    def code(flow, pauses):
        for name in pauses:
            flow.sleep(name, 0)
        flow.version("provider", 2)
        flow.step("charge", flaky, "charge")

    run = start(partial(code, pauses=[]))
    deliver()

    deploy(run, partial(code, pauses=["a", "b"]))
    drain()

    assert (value_of(run), done) == (None, ["charge"])

"""26 A replay under other code, or after rows have changed, repeats and confuses nothing."""

from contextlib import suppress
from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import Group

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, StepFailed, batch, send, workflow
from tests.support.runs import (
    ATTEMPTS,
    any_task,
    broken,
    child,
    claim,
    crash,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    fail,
    failure_of,
    flaky,
    forget_starts,
    lose_leases,
    message_of,
    mqlite,
    note,
    noted,
    redrive,
    saga,
    start,
    value_of,
)

PAY = "pay"


class Names:
    PAY = "pay"


def old(flow, pay=note):
    flow.step("charge", pay, "charge")
    flow.wait("go")


def new(flow, pay=note, number=2, *, retired=False):
    name = "charge" if flow.version("pay", number, retired=retired) == 1 else f"charge-{number}"
    flow.step(name, pay, name)
    flow.wait("go")


@pytest.mark.rule("26.33")
@pytest.mark.parametrize(
    "older",
    [old, new, lambda flow: None, lambda flow: 1 / 0, lambda flow: flow.step("pay", note, "pay")],
    ids=["no version", "lower version", "returns", "raises", "step of that name"],
)
def test_code_without_the_version_postpones_the_run_visibly(older):
    run = start(partial(new, number=3), max_attempts=1)
    drain()
    deploy(run, older)
    send(run, "go")

    drain(retries=False)
    why = message_of(run).explain()
    assert (why.code, "flow.version('pay', 3)" in why.text) == ("unknown_version", True)
    deploy(run, partial(new, number=3))
    drain()

    assert (value_of(run), done) == (None, ["charge-3"])
    assert "Warning" not in mqlite("show", run.id)


@pytest.mark.rule("26.33")
def test_run_that_no_code_knows_becomes_a_dead_letter_and_resumes():
    run = start(new)
    drain()
    deploy(run, old)
    send(run, "go")
    drain()
    assert message_of(run).error_class == "UnknownVersion"

    deploy(run, new)
    redrive(run)
    drain()

    assert (value_of(run), done) == (None, ["charge-2"])


@pytest.mark.rule("26.33")
@pytest.mark.parametrize(
    "newer",
    [
        lambda flow: [flow.step("a", note, "a"), flow.version("pay", 2), flow.wait("go")],
        lambda flow: [flow.step("a", note, "a"), flow.version(PAY, 2), flow.wait("go")],
        lambda flow: [flow.step("a", note, "a"), flow.version(Names.PAY, 2), flow.wait("go")],
        lambda flow: [flow.step("a", note, "a"), partial(flow.version, PAY)(2), flow.wait("go")],
    ],
    ids=["literal", "constant", "attribute", "helper"],
)
def test_step_can_be_added_before_a_version(newer):
    run = start(new)
    drain()
    deploy(run, newer)
    send(run, "go")
    drain()

    assert value_of(run) == ["a", 2, None]


@pytest.mark.rule("26.33")
def test_retired_version_can_be_removed():
    run = start(partial(new, retired=True))
    drain()
    deploy(run, lambda flow: [flow.step("charge-2", fail), flow.wait("go")])
    send(run, "go")
    drain()

    assert value_of(run) == ["charge-2", None]


@pytest.mark.rule("26.25")
@pytest.mark.parametrize("how", ["error", "crash", "failed", "error in 0.2.0", "inserted step"])
def test_run_that_has_attempted_the_old_step_gets_version_1(how):
    pay = {"crash": crash, "failed": note}.get(how, flaky)
    broken.update(["charge"] * (pay is not flaky))
    run = start(partial(old, pay=pay))
    deliver()
    broken.clear()
    if how == "failed":
        redrive(run)
    if how == "error in 0.2.0":
        forget_starts()
    inserted = [child(lambda context: None)] * (how == "inserted step")

    deploy(run, lambda flow: [inserted and flow.gather("a", inserted), new(flow, pay)])
    drain()

    assert done == ["charge"]


@pytest.mark.rule("26.25")
def test_failure_before_the_version_does_not_make_a_run_old():
    start(lambda flow: [flaky("query"), flow.step("a", flaky, "a"), new(flow)])

    drain()

    assert done == ["query", "a", "charge-2"]


@pytest.mark.rule("26.34")
@pytest.mark.parametrize(
    ("names", "problem"),
    [
        ("cab", "has 3 calls, but was recorded with 2"),
        ("b", "has 1 calls, but was recorded with 2"),
        ("ba", "has its calls in another order"),
        ("ca", "has its calls in another order"),
    ],
)
def test_gather_with_other_calls_names_its_step(names, problem):
    calls = {name: noted(name) for name in "abc"}
    run = start(original := lambda flow: flow.gather("quotes", map(calls.get, "ab")))
    deliver()

    deploy(run, lambda flow: flow.gather("quotes", map(calls.get, names)))
    drain()
    assert failure_of(run).startswith(f"WorkflowError: Step 'quotes' {problem}")

    deploy(run, original)
    redrive(run)
    drain()
    assert value_of(run) == done == ["a", "b"]


@pytest.mark.rule("26.34")
@pytest.mark.parametrize(("fails", "end"), [("", "b"), ("b", "refund")])
def test_list_of_the_remaining_work_may_shrink(fails, end):
    broken.add(fails)
    run = start(saga(lambda flow: flow.gather("a", [noted(n) for n in "ab" if n not in done])))

    drain()

    assert done == ["charge", "a", end]
    assert fails or value_of(run) == ["a", "b"]


@pytest.mark.rule("26.35")
def test_return_before_a_recorded_wait_is_reported(caplog):
    run = start(lambda flow: done or flow.wait("approved"))
    drain()
    note("a row has changed")
    send(run, "approved")
    drain()

    for text in (caplog.text, mqlite("show", run.id)):
        assert "returned before it reached the recorded step 'approved'" in text


@pytest.mark.rule("26.35")
def test_run_outlasts_the_children_of_a_removed_step(clock):
    run = start(lambda flow: flow.call("a", noted("child", run_after=60)))
    drain()
    deploy(run, lambda flow: "end")
    Message.objects.activate(run.id)
    drain()
    assert message_of(run).state == "deferred"

    clock.advance(60)
    drain()

    assert (value_of(run), done) == ("end", ["child"])


@pytest.mark.rule("26.35")
def test_error_in_a_replay_does_not_refund_a_shipped_order():
    def flow_of(flow):
        try:
            if done:
                flaky("query")
            flow.call("ship", noted("ship"))
        except Exception:
            flow.step("refund", note, "refund")
            raise

    run = start(flow_of)
    drain()

    assert (value_of(run), done) == (None, ["ship", "query"])


@pytest.mark.rule("26.19")
@pytest.mark.parametrize("past", [-1, timedelta(days=-1)])
def test_negative_duration_has_already_passed(past):
    run = start(saga(lambda flow: [flow.sleep("a", past), flow.wait("b", past)]))

    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["charge", "refund"], "WaitTimeout")


@pytest.mark.rule("26.35")
@pytest.mark.parametrize(("failures", "end"), [(1, "ship"), (ATTEMPTS, "refund")])
def test_error_between_steps_is_compensated_last_and_for_good(failures, end):
    def flow_of(flow):
        try:
            if len(done) < failures:
                fail()
            flow.step("ship", note, "ship")
        except Exception:
            flow.step("refund", note, "refund")
            raise

    start(flow_of)
    drain()
    DeadLetter.objects.filter(queue="default").retry()
    drain()

    assert done[failures:] == [end]


@pytest.mark.rule("26.36")
@pytest.mark.parametrize(
    ("function", "use", "text"),
    [
        (object, lambda flow, value: value.url, "Unsupported type"),
        (lambda: "x" * 2**20, lambda flow, value: flow.step("b", len, value), "Store it elsewhere"),
        (object, lambda flow, value: flow.call("b", Call(any_task, value)), "ReturnValueRefused"),
    ],
)
def test_use_of_a_value_that_cannot_be_stored_is_compensated(function, use, text):
    run = start(saga(lambda flow: use(flow, flow.step("a", function))))

    assert (len(drain()), done) == (1, ["charge", "refund"])
    assert failure_of(run).startswith("StepFailed")
    assert text in failure_of(run)


@pytest.mark.rule("26.36")
def test_shipment_whose_value_cannot_be_stored_is_not_refunded(caplog):
    def middle(flow):
        flow.step("ship", lambda: [note("ship"), object()])
        return [*flow.step("typed", set, "a"), flow.call("b", noted("mail"))]

    run = start(saga(middle))
    drain()

    assert (value_of(run), done) == (["a", "mail"], ["charge", "ship", "mail"])
    assert "step 'ship' returned a value (list) that cannot be stored" in caplog.text
    assert "ReturnValueRefused" in mqlite("show", run.id)


@pytest.mark.rule("26.36")
def test_atomic_step_whose_value_cannot_be_stored_is_rolled_back():
    start(saga(lambda flow: flow.atomic_step("a", lambda: [Group.objects.create(), object()])))

    assert (len(drain()), done, Group.objects.count()) == (1, ["charge", "refund"], 0)


@workflow
def with_instance(flow, argument, source):
    def middle(flow):
        group = {
            "argument": lambda: argument,
            "step": lambda: flow.step("load", Group.objects.get),
            "child": lambda: flow.call("load", child(lambda context: Group.objects.get())),
            "event": lambda: flow.receive("load", "group").value,
        }[source]()
        flow.step("label", str, group.name)
        flow.wait("go")
        flow.step("ship", lambda: note(group.name))

    saga(middle)(flow)


@pytest.fixture
def group(settings):
    options = {"TYPED_ARGUMENTS": True}
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": options}}
    return Group.objects.create(name="g")


@pytest.mark.rule("26.36")
@pytest.mark.parametrize("source", ["argument", "step", "child", "event"])
def test_deleted_instance_fails_only_the_step_that_uses_it(group, source):
    run = with_instance.enqueue(group if source == "argument" else None, source)
    send(run, "group", group)
    drain()

    group.delete()
    send(run, "go")
    drain()

    assert done == ["charge", "refund"]
    assert failure_of(run).startswith("StepFailed: step 'ship' failed: InstanceDoesNotExist")


@pytest.mark.rule("26.36")
def test_callback_of_a_batch_compensates_for_a_deleted_instance(group):
    run = batch([], then=Call(with_instance, group, "argument"))
    drain()

    group.delete()
    send(run, "go")
    drain()

    assert done == ["charge", "refund"]


@pytest.mark.rule("26.36")
def test_callback_does_not_start_with_a_deleted_instance(group):
    run = batch([child(lambda context: None)], then=Call(with_instance, group, "argument"))
    group.delete()

    drain()

    assert (done, failure_of(run).partition(":")[0]) == ([], "InstanceDoesNotExist")


@pytest.mark.rule("26.36")
def test_run_does_not_start_with_a_deleted_instance(group):
    run = with_instance.enqueue(group, "argument")
    group.delete()

    drain()

    assert (done, failure_of(run).partition(":")[0]) == ([], "InstanceDoesNotExist")


@pytest.mark.rule("26.25")
@pytest.mark.parametrize(
    "inserted",
    [lambda f: f.wait("new", 60), lambda f: f.step("new", int, "x")],
    ids=["wait", "step"],
)
def test_failure_of_an_inserted_step_does_not_refund_a_shipped_order(inserted, clock):
    def order(first):
        return saga(lambda flow: [first(flow), flow.step("ship", note, "ship"), flow.wait("go")])

    run = start(order(lambda flow: None))
    drain()
    deploy(run, order(inserted))
    send(run, "go")
    drain()
    clock.advance(60)
    drain()
    assert "guard the new step with flow.version()" in failure_of(run)

    deploy(run, order(lambda flow: flow.version("check", 2) == 2 and inserted(flow)))
    redrive(run)
    drain()
    assert (value_of(run), done) == ([False, "ship", None], ["charge", "ship"])


@pytest.mark.rule("26.25")
def test_crash_before_the_first_line_does_not_make_a_run_old():
    start(new)
    claim()
    lose_leases()

    drain()

    assert done == ["charge-2"]


@pytest.mark.rule("26.33")
def test_version_in_the_handler_of_a_failure_does_not_block_a_redrive():
    def report(flow):
        flow.version("report", 2)

    def order(flow):
        try:
            flow.step("ship", flaky, "ship")
        except StepFailed:
            report(flow)
            raise
        return flow.step("mail", note, "mail")

    run = start(order, max_attempts=1)
    drain()

    redrive(run)
    drain(retries=False)

    assert done == ["ship", "mail"]
    assert value_of(run) == "mail"


@pytest.mark.rule("26.33")
def test_version_after_an_ignored_failure_does_not_block_a_redrive():
    def mail(flow):
        flow.version("mail", 2)
        return note("mail")

    def order(flow):
        with suppress(StepFailed):
            flow.call("ship", noted("ship"))
        return mail(flow)

    broken.update(("ship", "mail"))
    run = start(order)
    drain()
    broken.clear()

    redrive(run)
    drain(retries=False)

    assert (value_of(run), done) == ("mail", ["ship", "mail"])

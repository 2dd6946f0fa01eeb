"""26 The manual's table of options: each test covers a row, for a run, its steps and a child."""

import re
from contextlib import suppress
from dataclasses import fields

import pytest
from django.contrib.auth.models import Group
from django.tasks.exceptions import InvalidTask

from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import MqliteTask, task_options
from django_mqlite.task_backend.options import TaskOptions, options_of
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, batch, cancel, send, workflow
from tests.support.runs import (
    any_workflow,
    child,
    claim,
    counting,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    failure_of,
    flaky,
    nested,
    note,
    noted,
    saga,
    start,
    value_of,
)
from tests.support.source import ROOT

pytestmark = pytest.mark.rule("26.38")


def test_table_has_every_option():
    page = (ROOT / "docs/reference/tasks.md").read_text("utf-8")
    section = page.partition("## Options in workflows")[2]
    documented = re.findall(r"`(\w+)`", "".join(re.findall(r"(?m)^\|(.*?)\|", section)))

    options = {field.name for kind in (TaskOptions, MqliteTask) for field in fields(kind)}

    assert options - {"func", "enqueue_on_commit", "_delay_ms"} <= set(documented)


def test_queue_priority_and_backend_are_not_inherited(settings, make_queue):
    def place(context):
        done.append([context.message.queue, context.message.priority, context.task_result.backend])

    def flow_of(flow):
        flow.call("child", child(place))
        flow.step("step", place, flow.context)

    settings.TASKS = {**settings.TASKS, "second": settings.TASKS["default"]}
    make_queue("other")
    start(flow_of, queue_name="other", priority=5, backend="second")

    drain("default", "other", raise_errors=True)

    assert done == [["default", 0, "default"], ["other", 5, "second"]]


def test_run_after_delays_the_start_of_a_run_and_of_a_child(clock):
    start(saga(lambda flow: flow.call("a", noted("child", run_after=60))), run_after=60)

    for effects in ([], ["charge"], ["charge", "child"]):
        drain()
        assert done == effects
        clock.advance(60)
    with pytest.raises(ValueError, match="cannot have a run_after"):
        batch([], then=counting(run_after=60))


@pytest.mark.parametrize("where", ["run", "queue", "child workflow"])
def test_ttl_only_limits_the_wait_for_the_start(clock, where):
    if where == "queue":
        Queue.objects.configure("default", default_ttl=60)
    options = {} if where == "queue" else {"ttl": 60}
    order = saga(lambda flow: [flow.step("ship", flaky, "ship"), note("end")])
    if where == "child workflow":
        start(lambda flow: flow.call("a", nested(order, **options)))
    else:
        start(order, **options)
    drain(retries=False)
    late = start(order, **options)

    clock.advance(61)
    drain()

    assert (done, failure_of(late).partition(":")[0]) == (["charge", "ship", "end"], "TTLExpired")


def test_expired_child_is_compensated(clock):
    start(saga(lambda flow: flow.call("ship", noted("ship", ttl=60))))
    deliver()

    clock.advance(61)
    drain()

    assert done == ["charge", "refund"]


def failing_everywhere(flow):
    def attempt(name):
        note(name)
        raise OSError

    for name in "ab":
        with suppress(StepFailed):
            flow.step(name, attempt, name)
    with suppress(StepFailed):
        flow.call("c", child(lambda context: attempt("c")))
    attempt("r")


@workflow
@task_options(max_attempts=2, backoff=lambda attempt: 1_000 * attempt)
def twice(flow):
    failing_everywhere(flow)


@workflow
@task_options(retry_on=KeyError)
def selective(flow):
    failing_everywhere(flow)


@workflow
@task_options(give_up_on=OSError, schedulable=True)
def impatient(flow):
    failing_everywhere(flow)


@pytest.mark.parametrize(
    ("task", "attempts", "backoffs"),
    [(twice, "aabbcccrr", 3), (selective, "abcccr", 0), (impatient, "abcccr", 0)],
)
def test_retry_options_apply_to_each_step_but_not_to_a_child(clock, task, attempts, backoffs):
    started = clock.ms
    task.enqueue()

    drain()

    assert ("".join(done), (clock.ms - started) // 1_000_000) == (attempts, backoffs)


def test_workflow_can_be_schedulable():
    assert (options_of(impatient).schedulable, options_of(twice).schedulable) == (True, False)


@pytest.mark.parametrize("method", ["step", "atomic_step"])
def test_timeout_starts_over_with_each_step_and_covers_no_child(clock, caplog, method):
    def work(name, seconds):
        clock.advance(seconds)
        note(name)

    def flow_of(flow):
        flow.call("child", child(lambda context: work("child", 100)))
        for name in "abc":
            clock.advance(40)
            getattr(flow, method)(name, work, name, 40)
        clock.advance(40)

    run = start(flow_of, timeout=60, max_attempts=1)

    assert [deliver() for _ in range(3)] == [None] * 3
    assert (value_of(run), done) == (None, ["child", *"abc"])
    assert "after its timeout" not in caplog.text


def test_default_timeout_applies_to_each_step(clock, settings):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"TIMEOUT": 60}}}

    def flow_of(flow):
        for name, seconds in (("a", 40), ("b", 40), ("c", 61)):
            clock.advance(seconds)
            flow.step(name, note, name)

    start(flow_of)

    assert (type(deliver()), done) == (TimeoutError, ["a", "b"])


def test_timeout_still_limits_the_code_between_two_steps(clock):
    start(lambda flow: [clock.advance(61), flow.step("a", note, "a")], timeout=60)

    assert (type(deliver()), done) == (TimeoutError, [])


@task_options(atomic=True)
def atomic_function(flow):
    pass


def test_atomic_and_takes_context_are_for_steps_and_children():
    def write(context):
        note(Group.objects.create(name=str(context.attempt)).name)
        raise OSError

    start(lambda flow: flow.atomic_step("a", write, flow.context))
    start(lambda flow: flow.call("a", child(write, atomic=True)))
    drain()

    assert ("".join(sorted(done)), Group.objects.count()) == ("112233", 0)
    with pytest.raises(InvalidTask, match="cannot be atomic"):
        workflow(atomic_function)
    with pytest.raises(InvalidTask, match="takes_context"):
        workflow(takes_context=True)(failing_everywhere)


@pytest.mark.parametrize(
    "end",
    [lambda run: send(run, "go", 1), lambda run: send(run, "go", 0), cancel],
    ids=["success", "failure", "cancel"],
)
def test_unique_key_is_held_until_the_run_ends(end):
    order = saga(lambda flow: 1 / flow.wait("go"))
    run = start(order, unique="order")
    drain()
    assert (start(order, unique="order").id, drain(), done) == (run.id, [], ["charge"])

    end(run)
    drain()

    assert start(order, unique="order").id != run.id


def test_debounce_merges_calls_until_the_start(clock):
    for name in "abc":
        order = saga(lambda flow: flow.step("a", fail), prefix=name)
        start(order, unique="order", debounce=5, debounce_max=6, backoff=1_000)
        clock.advance(3)
        drain(retries=False)
    clock.advance(5)
    drain()

    assert sorted(set(done) - {"failure"}) == ["bcharge", "brefund", "ccharge", "crefund"]


def test_message_id_identifies_the_run():
    Queue.objects.configure("default", dedup_window=60)
    run = start(saga(lambda flow: flow.id), message_id="order-7")
    drain()

    any_workflow.using(message_id="order-7").enqueue(*run.args)

    assert (drain(), value_of(run), done) == ([], "order-7", ["charge"])


@pytest.mark.parametrize(
    "options",
    [{"unique": True}, {"unique": True, "debounce": 5}, {"message_id": "7"}, {"group_id": "own"}],
    ids=str,
)
def test_child_that_might_never_run_is_refused(options):
    Queue.objects.configure("default", dedup_window=60)
    run = start(lambda flow: flow.call("a", noted(1, **options)), group_id="own")

    drain()

    assert (done, failure_of(run).partition(":")[0]) == ([], "WorkflowError")


def test_group_orders_whole_runs_and_is_not_inherited():
    for _ in range(2):
        start(saga(lambda flow: flow.call("ship", noted("ship"))), group_id="customer")

    drain()

    assert done == ["charge", "ship"] * 2


def test_fan_out_of_one_tenant_leaves_room_for_another():
    Queue.objects.configure("default", max_in_flight_per_key=1)
    for tenant in "ab":
        start(saga(lambda flow: flow.gather("all", [noted(0)] * 5)), limit_key=tenant)
    for message in [claim(), claim()]:
        deliver(message)

    running = Message.objects.claim("default", limit=4)

    assert sorted(message.limit_key for message in running) == ["a", "b"]


@pytest.mark.parametrize("is_batch", [False, True])
def test_limit_key_is_inherited_unless_the_child_decides(is_batch, make_queue):
    def keyed(name, **options):
        return child(lambda context: note((name, context.message.limit_key)), **options)

    Queue.objects.configure("default", fair=True)
    make_queue("plain")
    make_queue("strict", ordering_mode="strict_fifo")
    calls = [
        keyed("own", limit_key="other"),
        keyed("none", limit_key=False),
        keyed("group", group_id="g"),
        noted(("strict", "ran"), queue_name="strict"),
        nested(lambda flow: flow.call("a", keyed("grandchild")), queue_name="plain"),
        child(lambda context: context.batch.add([keyed("sibling")])),
    ]
    if is_batch:
        batch(calls, then=child(lambda context: None, limit_key="tenant"))
    else:
        start(lambda flow: flow.gather("all", calls), limit_key="tenant")

    drain("default", "plain", "strict", raise_errors=True)

    inherited = dict.fromkeys(("grandchild", "sibling", "group"), "tenant")
    assert dict(done) == {"own": "other", "none": None, "strict": "ran", **inherited}

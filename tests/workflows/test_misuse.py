"""Misuse gets an error that names the step and the cure, and is not retried."""

import gc
import pickle
import weakref
from contextlib import suppress
from datetime import date
from functools import partial
from itertools import count

import pytest
from django.apps import apps
from django.contrib.auth.models import Group
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.tasks.exceptions import InvalidTask

from django_mqlite.models import Message
from django_mqlite.task_backend import task_options
from django_mqlite.testing import drain
from django_mqlite.workflows import (
    Call,
    Cancelled,
    StepFailed,
    StepOutcome,
    WaitTimeout,
    WorkflowError,
    batch,
    cancel,
    send,
    workflow,
)
from django_mqlite.workflows.steps import children
from tests.support.operations import overwrite
from tests.support.runs import (
    any_task,
    any_workflow,
    child,
    counting,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    fail,
    failure_of,
    note,
    noted,
    redrive,
    start,
    value_of,
)

pytestmark = pytest.mark.sqlite_only("the errors are raised before any SQL that differs")


async def coroutine(flow=None):
    pass


class Awaitable:
    def __await__(self):
        yield


def generator(flow=None):
    yield


MISUSES = [
    (lambda flow: flow.step(note, 1), "is invalid: the name of a step must be a str, not <func"),
    (lambda flow: flow.gather(["a"], []), "Step ['a'] is invalid: the name of a step must be"),
    (lambda flow: flow.wait(""), "Step '' is invalid: the name of a step must have 1 to 200"),
    (lambda flow: flow.wait("a" * 201), "must have 1 to 200 characters, not 201"),
    (lambda flow: flow.wait("a\0"), "must not contain NUL"),
    (lambda flow: flow.wait(":cancel"), "must not start with ':'"),
    (lambda flow: flow.step("a", any_task), "Step 'a' needs a function, not "),
    (lambda flow: flow.step("a", "secret"), "Step 'a' needs a function, not a value of type str: "),
    (lambda flow: flow.step("a", generator), "Step 'a' returned a coroutine or a generator: use"),
    (lambda flow: flow.step("a", Awaitable), "Step 'a' returned a coroutine or a generator: use"),
    (lambda flow: flow.step("a", flow.step, "b", int), "Step 'b' is inside step 'a': move it"),
    (lambda flow: transaction.atomic(flow.step)("a", int), "or use flow.atomic_step()"),
    (lambda flow: flow.sleep("a", None), "Step 'a' is invalid: the duration must be a timedelta"),
    (lambda flow: flow.sleep("a", float("nan")), "Step 'a' is invalid: the duration must be at"),
    (lambda flow: flow.receive("a"), "pass the name of the step and then 1 to 100 names"),
    (lambda flow: flow.receive("a", ["b", "c"]), "as in flow.receive('decision', 'approved'"),
    (lambda flow: flow.receive("a", "a"), "it has the name of one of its events"),
    (lambda flow: flow.receive("a", ":cancel"), "must not start with ':'"),
    (lambda flow: flow.wait("a", "soon"), "Step 'a' is invalid: the duration must be seconds"),
    (lambda flow: flow.wait("a", date(2030, 1, 1)), "Step 'a' is invalid: the duration must be"),
    (lambda flow: flow.version("a", 0), "Step 'a' is invalid: the version must be between 1"),
    (lambda flow: flow.version("a", "2"), "Step 'a' is invalid: the version must be an int"),
    (lambda flow: flow.call("a", any_task), "Step 'a' is invalid: flow.call() takes objects of"),
    (lambda flow: flow.gather("a", noted(1)), "Step 'a' is invalid: flow.gather() takes a list"),
    (lambda flow: flow.call("a", Call(any_task)), "Step 'a' is invalid: "),
    (lambda flow: flow.call("a", Call(any_task, object())), "Step 'a' is invalid: "),
    (lambda flow: flow.call("a", Call(any_task, "x" * 2**20)), "Step 'a' is invalid: "),
    (lambda flow: flow.call("a", noted(1, queue_name="groups")), "group_fifo: pass group_id"),
    (lambda flow: flow.call("a", noted(1, queue_name="strict", priority=1)), "priority cannot be"),
    (lambda flow: send(flow.id, "a") and flow.sleep("a", 1), "Step 'a' has the name of an event"),
]


@pytest.mark.parametrize(("misuse", "text"), MISUSES, ids=range(len(MISUSES)))
def test_misuse_cannot_be_caught_and_makes_a_dead_letter(group_queue, strict_queue, misuse, text):
    def flow_of(flow):
        with suppress(Exception):
            misuse(flow)

    run = start(flow_of)

    assert isinstance(deliver(), WorkflowError)
    assert text in failure_of(run)
    assert (Message.objects.count(), Group.objects.count()) == (1, 0)


def test_step_with_the_name_of_an_event_says_so():
    run = start(lambda flow: flow.step("paid", note, 1))
    send(run, "paid")

    drain()

    assert "Step 'paid' is a step, but the run has an event of that name" in failure_of(run)


def test_atomic_step_whose_transaction_is_broken_is_named():
    run = start(lambda flow: flow.atomic_step("a", transaction.set_rollback, True), max_attempts=1)

    drain()

    assert "Step 'a' returned, but its transaction is marked for rollback" in failure_of(run)


def test_run_goes_on_after_its_code_is_fixed():
    run = start(lambda flow: [flow.step("a", note, 1), flow.step("a", note, 2)])
    drain()

    deploy(run, lambda flow: [flow.step("a", note, 1), flow.step("b", note, 2)])
    redrive(run)
    drain()

    assert value_of(run) == done == [1, 2]


def test_too_many_children_are_refused_without_reading_all(monkeypatch):
    def add_twice(context):
        context.batch.add([noted(1)] * 2)
        with pytest.raises(ValueError, match=r"batch.add\(\) takes at most 3 calls"):
            context.batch.add([noted(2)] * 2)

    monkeypatch.setattr(children, "MAX_CHILDREN", 3)
    run = start(lambda flow: flow.gather("a", map(noted, count())))
    with pytest.raises(ValueError, match=r"batch\(\) takes at most 3 calls: give each call"):
        batch(map(noted, count()))
    batch([child(add_twice)], then=counting())

    drain()

    assert "Step 'a' is invalid: flow.gather() takes at most 3 calls" in failure_of(run)
    assert done == [1, 1, (3, 0)]


def test_traceback_has_the_line_of_the_workflow_and_of_the_step():
    run = start(lambda flow: flow.step("charge the card", fail))

    deliver()

    run.refresh()
    _, _, rest = run.errors[0].traceback.partition('flow.step("charge the card", fail)')
    assert 'raise error or OSError("down")' in rest


def test_suspension_frees_the_workflows_locals_without_the_collector():
    references = []

    def flow_of(flow):
        local = Group()
        references.append(weakref.ref(local))
        flow.wait("go")

    start(flow_of)
    gc.disable()
    try:
        deliver()
        assert references[0]() is None
    finally:
        gc.enable()


@pytest.mark.parametrize(
    "error",
    [
        StepFailed(
            "a", [StepOutcome(1, 7), StepOutcome(2, error="OSError", error_class="OSError")]
        ),
        WaitTimeout("a"),
        Cancelled("a"),
        WorkflowError("text"),
    ],
)
def test_errors_survive_pickle(error):
    copy = pickle.loads(pickle.dumps(error))

    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def without_parameters():
    pass


def with_context(flow, context):
    pass


def plain(flow):
    pass


@task_options(atomic=True)
def atomic(flow):
    pass


@pytest.mark.parametrize(
    ("define", "error", "text"),
    [
        (partial(workflow, any_task), TypeError, "in place of @task"),
        (partial(workflow, "name"), TypeError, "directly above a function"),
        (partial(workflow, coroutine), InvalidTask, "must be a plain function"),
        (partial(workflow, generator), InvalidTask, "must be a plain function"),
        (partial(workflow, without_parameters), InvalidTask, "needs `flow` as its first"),
        (partial(workflow, with_context), InvalidTask, "use flow.context, or rename it"),
        (partial(workflow(takes_context=True), plain), InvalidTask, "use flow.context"),
        (partial(workflow, atomic), InvalidTask, "cannot be atomic: use atomic_step"),
        (partial(any_workflow.call, 1), TypeError, "call its enqueue"),
        (partial(any_workflow.call, number=1), TypeError, "call its enqueue"),
        (partial(batch, None), TypeError, r"batch\(\) takes a list of Call objects"),
        (partial(batch, [any_task]), TypeError, r"batch\(\) takes objects of"),
        (partial(batch, [], then=any_task), TypeError, r"then=….* write Call\(any_task, …"),
        (lambda: batch([], then=noted(1, run_after=5)), ValueError, "use a workflow with flow.sl"),
        (partial(send, 17, "a"), TypeError, "run must be a TaskResult or its id, not 17"),
        (partial(cancel, None), TypeError, "run must be a TaskResult or its id, not None"),
        (partial(send, "id", ":cancel"), ValueError, "must not start with ':'"),
    ],
)
def test_bad_definition_or_call_raises_and_stores_nothing(define, error, text):
    with pytest.raises(error, match=text):
        define()

    assert not Message.objects.exists()


@pytest.mark.parametrize("reach", [partial(send, name="go"), cancel], ids=["send", "cancel"])
def test_ordinary_task_takes_no_event_and_no_cancel(reach):
    with pytest.raises(ValueError, match=r"neither a @workflow nor a batch.*result.discard\(\)"):
        reach(any_task.enqueue(0))


def test_bad_event_is_refused_and_leaves_the_transaction_usable():
    run = start(lambda flow: [flow.step("a", int), flow.wait("go")][1])
    drain()

    with transaction.atomic():
        with pytest.raises(TypeError, match=r"The event 'go' cannot be stored: (?!.*return value)"):
            send(run, "go", object())
        with pytest.raises(ValueError, match=r"Step 'a' is a step, .*: send to a flow.wait\(\)"):
            send(run, "a")
        assert send(run, "go", 1)
    drain()

    assert value_of(run) == 1


def test_task_that_became_a_workflow_takes_events():
    run = start(lambda flow: flow.wait("go"))
    overwrite(Message.objects.all(), properties={"backend": "default"})
    drain()

    assert send(run, "go", 1)
    drain()

    assert value_of(run) == 1


def test_task_of_another_backend_cannot_be_a_member(settings):
    settings.TASKS = {
        **settings.TASKS,
        "other": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
    }

    with pytest.raises(TypeError, match=r"needs tasks of MqliteBackend.*call drain\(\)"):
        batch([noted(1, backend="other")])


@pytest.mark.parametrize(
    "use",
    [partial(workflow, plain), partial(batch, []), partial(send, "id", "a"), partial(cancel, "id")],
)
def test_missing_app_is_named(monkeypatch, use):
    monkeypatch.delitem(apps.app_configs, "mqlite_workflows")

    with pytest.raises(ImproperlyConfigured, match="add it to INSTALLED_APPS"):
        use()

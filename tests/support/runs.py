"""Workflows and tasks whose code is a function of the test, and deliveries one at a time."""

from collections.abc import Callable
from functools import partial
from inspect import iscoroutinefunction
from io import StringIO
from typing import Any

import pytest
from django.core.management import call_command
from django.tasks import task

from django_mqlite import Reject
from django_mqlite.handlers import get_handlers
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.upkeep.sweeps import release_worker
from django_mqlite.task_backend import Call, task_options
from django_mqlite.worker.inline import worker as inline
from django_mqlite.workflows import Cancelled, StepFailed, WaitTimeout, workflow
from django_mqlite.workflows.models import Step
from tests.support.operations import overwrite

ATTEMPTS = 3

rare = partial(pytest.param, marks=pytest.mark.any_database)
"""A case that adds no SQL to the others."""

_code: list[Callable[..., Any]] = []

done: list[Any] = []
"""The arguments of the calls of note() that have succeeded."""

broken: set[Any] = set()
"""The arguments that note() rejects."""


@pytest.fixture(autouse=True)
def default_queue(settings: Any, clock: Any, make_queue: Any) -> Any:
    """The queue of the runs. Importing this fixture applies it to the module."""
    for state in (_code, done, broken):
        state.clear()
    settings.MQLITE = {"QUEUES": {"default": {"max_attempts": ATTEMPTS}}}
    return make_queue("default", max_attempts=ATTEMPTS)


def note(name: Any) -> Any:
    if name in broken:
        raise Reject("Broken", str(name))
    done.append(name)
    return name


def fail(error: BaseException | None = None) -> None:
    done.append("failure")
    raise error or OSError("down")


def flaky(name: Any) -> None:
    """Have the effect once, but fail the attempt that has it, as if the reply were lost."""
    if name not in done:
        note(name)
        raise ConnectionError


def crash(name: Any) -> None:
    """Lose the lease while the name is broken, like a killed worker; otherwise note it."""
    if name not in broken:
        note(name)
        return
    running = Message.objects.get(state="locked")
    assert Message.objects.release(running.pk, seen=running.lease_fingerprint)


def saga(middle: Callable[..., Any], *, refund: Any = None, prefix: str = "") -> Callable[..., Any]:
    """Return a workflow that charges, runs `middle`, and refunds if that fails."""

    def flow_of(flow: Any) -> Any:
        flow.step("charge", note, f"{prefix}charge")
        try:
            return middle(flow)
        except StepFailed, WaitTimeout, Cancelled:
            refund(flow) if refund else flow.step("refund", note, f"{prefix}refund")
            raise

    return flow_of


def mqlite(*arguments: Any) -> str:
    """Run the management command, and return its output."""
    call_command("mqlite", *map(str, arguments), stdout=(output := StringIO()))
    return output.getvalue()


@workflow
def any_workflow(flow: Any, number: int) -> Any:
    return _code[number](flow)


@workflow(compensates=False)
def any_plain_workflow(flow: Any, number: int) -> Any:
    return _code[number](flow)


@task(takes_context=True)
def any_task(context: Any, number: int) -> Any:
    return _code[number](context)


@task(takes_context=True)
@task_options(atomic=True)
def any_atomic_task(context: Any, number: int) -> Any:
    return _code[number](context)


@task(takes_context=True)
async def any_coroutine(context: Any, number: int) -> Any:
    return await _code[number](context)


def _call(kind: Any, function: Callable[..., Any], options: dict[str, Any]) -> Call:
    _code.append(function)
    return Call(kind.using(**options) if options else kind, len(_code) - 1)


def child(function: Callable[..., Any], *, atomic: bool = False, **options: Any) -> Call:
    """Return the call of a task that passes its context to the function."""
    plain = any_atomic_task if atomic else any_task
    return _call(any_coroutine if iscoroutinefunction(function) else plain, function, options)


def noted(name: Any, **options: Any) -> Call:
    """Return the call of a task that calls note()."""
    return child(lambda context: note(name), **options)


def nested(function: Callable[..., Any], *, compensates: bool = True, **options: Any) -> Call:
    """Return the call of a workflow that passes its flow to the function."""
    return _call(any_workflow if compensates else any_plain_workflow, function, options)


def counting(**options: Any) -> Call:
    """Return a callback that notes how many members have succeeded and failed."""
    return child(lambda context: note((context.batch.succeeded, context.batch.failed)), **options)


def start(function: Callable[..., Any], **options: Any) -> Any:
    """Enqueue a run of the function, and return its result."""
    call = nested(function, **options)
    return call.task.enqueue(*call.args)


def forget_starts() -> None:
    """Leave the runs as 0.2.0 would have stored them."""
    Step.objects.filter(kind="state").delete()
    runs = Message.objects.filter(subject=any_workflow.module_path)
    overwrite(runs, properties={"backend": "default", "mqlite.workflow": "run"})


def deploy(run: Any, function: Callable[..., Any]) -> None:
    """Replace the code of a run."""
    _code[run.args[0]] = function


def claim(queue: str = "default") -> Message:
    (message,) = inline.claim(queue, "default", worker="test")
    return message


def deliver(message: Message | None = None) -> BaseException | None:
    """Run the claimed message, or the next one, without any sweep; return its error."""
    return inline.deliver(message or claim(), get_handlers(), "default")


def lose_leases() -> None:
    """End the leases of claim(), as the reaper does for a worker that seems dead."""
    assert release_worker("default", "test", reason="gone", limit=100)


def message_of(run: Any) -> Message:
    return Message.objects.get(message_id=run.id)


def children_of(run: Any) -> list[int]:
    rows = Step.objects.filter(run=message_of(run).pk, kind="child")
    return list(rows.order_by("child").values_list("child", flat=True))


def steps_of(run: Any) -> dict[str, str]:
    """Return the state of each stored step."""
    rows = Step.objects.filter(run=message_of(run).pk, position=0).exclude(kind="state")
    return dict(rows.values_list("name", "state"))


def value_of(run: Any) -> Any:
    run.refresh()
    assert run.status == "SUCCESSFUL", (run.status, run.errors)
    return run.return_value


def failure_of(run: Any) -> str:
    """Return the reason and the description of the run's dead letter."""
    letter = DeadLetter.objects.get(message_id=run.id)
    return f"{letter.dead_letter_reason}: {letter.dead_letter_description}"


def redrive(*runs: Any) -> None:
    """Redrive runs, and messages given by their ids."""
    assert DeadLetter.objects.redrive([getattr(run, "id", run) for run in runs]) == len(runs)

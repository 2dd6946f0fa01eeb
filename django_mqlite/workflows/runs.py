"""Define a workflow, and choose the handler of a run, a batch or a child."""

import inspect
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial, wraps
from typing import Any, Concatenate, Unpack, cast, overload
from uuid import UUID

from django.db import connections
from django.tasks import Task

from ..exceptions import RedriveRefused
from ..handlers import Handler, is_generator_function
from ..message.task_properties import REPLY_TO, WORKFLOW_ROLE, workflow_role
from ..models import DeadLetter, Message
from ..monitoring.inspection.plain_states import ALL_RUNS
from ..operations.bulk import apply_to_ids
from ..operations.changes import DISCARD
from ..queue.delivery.late_returns import accept_late_return
from ..queue.lookup import message_of_task, own_task
from ..queue.support.conditions import HasId, among
from ..task_backend import MqliteTask
from ..task_backend.compat import InvalidTask
from ..task_backend.declaration import check_cost
from ..task_backend.decorator import DeclaredOptions, task
from ..task_backend.options import NAMES, options_of
from ..task_backend.results import MqliteTaskContext
from ..task_backend.task_handlers import HANDLES_TIMEOUTS
from ..task_facts import is_task
from ..types import RunProgress
from ..utils.foreign_code import safe_repr
from ..utils.signatures import signature_of, without_transparent_wrappers
from .batches import as_callback
from .display.waiting_runs import runs_condition
from .exceptions import WorkflowError
from .flow import Flow
from .journal import Journal
from .models import Step
from .replaying.replay import Replay
from .replaying.try_blocks import source_of
from .steps.child_delivery import as_member, prepare_retry
from .store import steps_of
from .store.sqlite import SQLiteSteps
from .validation import require_app


@overload
def workflow[**P, R](
    function: Callable[Concatenate[Flow, P], R],
    /,
    *,
    compensates: bool = True,
    **options: Unpack[DeclaredOptions],
) -> MqliteTask[P, R]: ...
@overload
def workflow[**P, R](
    *, compensates: bool = True, **options: Unpack[DeclaredOptions]
) -> Callable[[Callable[Concatenate[Flow, P], R]], MqliteTask[P, R]]: ...
def workflow(function: Any = None, /, *, compensates: bool = True, **options: Any) -> Any:
    """Define a workflow, a task whose first parameter is a Flow. Use it in place of @task.

    `compensates=False` declares that it has nothing to undo: interrupted work then counts as
    failed, and a cancellation drops the retries of its children.
    """
    if not isinstance(compensates, bool):
        raise TypeError(f"compensates must be True or False, not {safe_repr(compensates)}")
    if function is None:
        return partial(workflow, compensates=compensates, **options)
    _check_function(function, options)
    require_app("@workflow")
    source_of(getattr(inspect.unwrap(function), "__code__", function.__code__).co_filename)

    @wraps(function)
    def run(context: Any = None, /, *args: Any, **kwargs: Any) -> object:
        if not isinstance(context, MqliteTaskContext):
            raise TypeError(
                f"The workflow {function.__name__}() runs only with MqliteBackend: call its "
                "enqueue(), and in tests then drain()."
            )
        return _deliver(function, context, args, kwargs, compensates=compensates)

    # The framework requires the name "context", and calls are checked against this signature.
    signature = signature_of(function)
    first, *others = signature.parameters.values()
    parameters = [first.replace(name="context"), *others]
    vars(run).update(
        __signature__=signature.replace(parameters=parameters),
        mqlite_role="run",
    )
    if not compensates:
        setattr(run, HANDLES_TIMEOUTS, True)
    defined = _defined(run, options)
    check_cost(defined, options_of(defined))
    if options_of(defined).atomic:
        raise InvalidTask(
            f"The workflow {function.__name__}() cannot be atomic: use atomic_step()."
        )
    return defined


def _deliver(
    function: Any, context: MqliteTaskContext, args: Any, kwargs: Any, *, compensates: bool
) -> object:
    journal = Journal(context.message, compensates=compensates)
    if not is_run(context.message):
        journal.mark_as_run()
    replay = Replay(journal)
    context.message.delivery.code.enter_step(None, restarts=journal.state.restarts)
    try:
        value = replay.run(partial(function, Flow(context, replay), *args, **kwargs))
    except BaseException as error:
        journal.pass_on_decision(error)
        raise
    accept_late_return(context.message)
    return value


def _defined(run: Callable[..., object], options: dict[str, Any]) -> Any:
    """Return the task. The options that a call can set are also its attributes."""
    declared = {name: value for name, value in options.items() if name != "message_id"}
    defined: Any = task(takes_context=True, **declared)(run)
    own = {name: options[name] for name in options.keys() & NAMES if not callable(options[name])}
    return defined.using(**own) if own and isinstance(defined, MqliteTask) else defined


def _check_function(function: Any, options: dict[str, Any]) -> None:
    if isinstance(function, Task) or not inspect.isfunction(function):
        raise TypeError("Write @workflow directly above a function, in place of @task.")
    parameters = list(signature_of(function).parameters.values())
    is_async = inspect.iscoroutinefunction(without_transparent_wrappers(function))
    if is_async or is_generator_function(function):
        problem = "must be a plain function, without async or yield; its children may be async"
    elif not parameters or parameters[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        problem = "needs `flow` as its first parameter"
    elif any(parameter.name == "context" for parameter in parameters[1:]):
        problem = "cannot have a parameter named `context`: use flow.context, or rename it"
    elif "takes_context" in options:
        problem = "cannot have the option takes_context: use flow.context"
    else:
        return
    raise InvalidTask(f"The workflow {function.__name__}() {problem}.")


def has_started(message: Message) -> bool:
    """Return whether the message is a run that has steps, and so may have to compensate."""
    steps = Step.objects.using(message._state.db).filter(run=message.pk, ordinal__gt=1)
    return is_run(message) and steps.exists()


def is_run(message: Message) -> bool:
    """Return whether the message is a run of a workflow, or a batch."""
    return is_task(message) and workflow_role(message.properties) in ("run", "batch")


def run_of(run: Any) -> Message | None:
    """Return the message of a run, or None if it has been deleted."""
    require_app("Acting on a run")
    message = run if isinstance(run, Message) else _message_of(run)
    if message is not None and not is_run(message):
        raise ValueError(
            f"{message.message_id or message} is a call of {message.subject}, which is neither a "
            "@workflow nor a batch. To stop an ordinary task, use result.discard()."
        )
    return message


def _message_of(run: Any) -> Message | None:
    run_id = getattr(run, "id", run)
    if not isinstance(run_id, str | UUID):
        raise TypeError(f"run must be a TaskResult or its id, not {safe_repr(run)}")
    queue = getattr(getattr(run, "task", None), "queue_name", None)
    using = Message.objects.database
    return message_of_task(using, str(run_id), queue) if queue else own_task(using, str(run_id))


def progress_of(message: Message) -> RunProgress | None:
    """Return the progress of a run or a batch, or None for another task."""
    if workflow_role(message.properties) in (None, "child"):
        return None
    return steps_of(connections[str(message._state.db)]).progress(message.pk)


def extended(message: Message, handler: Handler) -> Handler:
    """Return the handler of a task's message that has the property WORKFLOW_ROLE."""
    if is_run(message) and "imported_from" in message.properties:
        return Handler(queue=message.queue, function=_refuse_imported)
    if message.properties[WORKFLOW_ROLE] == "batch":
        return as_callback(handler, message) if is_run(message) else handler
    if message.properties[WORKFLOW_ROLE] == "child" and message.errors:
        handler = replace(handler, precondition=partial(prepare_retry, message))
    return as_member(handler) if (message.reply_to or "").startswith(REPLY_TO) else handler


def _refuse_imported(message: Message) -> None:
    raise WorkflowError(
        "This run was imported without its steps, and would repeat them: enqueue a new run."
    )


def check_new_ids(using: str, ids: Sequence[int]) -> None:
    """Raise RedriveRefused if one of these dead letters is a run."""
    if runs := _dead_runs(using, ids):
        raise RedriveRefused(runs[0])


def count_within(using: str, ids: Sequence[int], size: int) -> int:
    """Return how many of the first messages have at most `size` bytes of steps on SQLite."""
    if not among(Message.unscoped.using(using).filter(runs_condition(ALL_RUNS)), ids).exists():
        return len(ids)  # plain messages do not depend on the app's table, which may be missing
    return cast("SQLiteSteps", steps_of(connections[using])).count_within(ids, size)


def wakeable_runs(using: str, ids: Sequence[int]) -> set[int]:
    """Return the runs among these that an event or the end of a child can wake at any time."""
    return steps_of(connections[using]).wakeable(ids)


def check_rescheduled(using: str, messages: Sequence[Message]) -> None:
    """Raise ValueError if a child would wait behind its own run, which waits for the child."""
    if message := blocking_own_run(using, messages):
        raise ValueError(
            f"#{message.pk} cannot move to queue {message.queue!r}: a child would wait behind "
            "its own run there."
        )


def blocking_own_run(using: str, messages: Sequence[Message]) -> Message | None:
    """Return a message that shares its ordering group with an unfinished ancestor or child."""
    steps, relatives = steps_of(connections[using]), {}
    ancestors = cache(lambda run: [run, *steps.ancestors(run)])
    for message in messages:
        if message.line is not None and (role := workflow_role(message.properties)):
            parent = steps.parent(message.pk) if message.reply_to else None
            children = [] if role == "child" else steps.open_children(message.pk)
            relatives[message] = [*children, *(ancestors(parent[0]) if parent else ())]
    if not (ids := {id for ids in relatives.values() for id in ids}):
        return None
    rows = Message.unscoped.using(using).filter(HasId(ids), finished_at=None)
    places = {id: (queue, line) for id, queue, line in rows.values_list("pk", "queue", "line")}
    places |= {m.pk: (m.queue, m.line) for m in messages if m.pk in places}
    return next((m for m in relatives if (m.queue, m.line) in map(places.get, relatives[m])), None)


def discard_open_children(using: str, ids: Sequence[int]) -> None:
    """Discard the open children of the discarded runs among these dead letters."""
    steps = steps_of(connections[using])
    while True:  # a discarded child may be one of these runs too
        runs = _dead_runs(using, ids, dead_letter_reason="Discarded")
        children = [child for run in runs for child in steps.open_children(run)]
        if not apply_to_ids(using, DISCARD, children):
            return


def _dead_runs(using: str, ids: Sequence[int], **conditions: object) -> list[int]:
    letters = among(DeadLetter.unscoped.using(using).filter(**conditions), ids)
    return [letter.pk for letter in letters.only("content_type", "properties") if is_run(letter)]

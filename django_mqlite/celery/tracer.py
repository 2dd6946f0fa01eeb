"""Celery's tracer, with hooks at the end of a task's body and where its outcome is stored."""

from collections.abc import Callable
from functools import partial, wraps
from threading import Lock
from typing import Any

from celery import signals
from celery.app import trace
from celery.app.task import Context, Task
from celery.backends.base import DisabledBackend
from celery.utils.functional import arity_greater

from ..types import Rejection
from ..utils.error_text import text_of
from .foreign import record
from .limits import time_limits
from .runs import Run, current_run

TASK_FAILED = "TaskFailed"
"""The reason of a dead letter whose failure Celery has recorded. The triggers ignore it."""

_building = Lock()


def trace_run(run: Run) -> Any:
    """Run the task in Celery's tracer and return the tracer's report."""
    task, request = run.task, run.request
    backend = task.backend
    if "mark_as_done" not in vars(backend):
        for hook in (mark_as_done, mark_as_failure, mark_as_retry):
            setattr(backend, hook.__name__, partial(hook, backend))
    return _tracer_of(task)(request["id"], request["args"], request["kwargs"], request)


def _tracer_of(task: Any) -> Any:
    """Return the task's tracer. Sentry replaces build_tracer(), and tests replace `run`."""
    built_from, tracer = vars(task).get("_mqlite_tracer", (None, None))
    if built_from == (trace.build_tracer, task.run):
        return tracer
    with _building:
        if trace.task_has_custom(task, "__call__"):  # the tracer calls the task itself
            kind = type(task)
            kind.__call__ = _as_body(task, kind.__call__)
        run, own = task.run, vars(task).get("run")
        task.run = _as_body(task, run)
        try:
            tracer = trace.build_tracer(task.name, task, app=task.app)
        finally:
            del task.run
            vars(task).update({"run": own} if own else {})
        vars(task)["_mqlite_tracer"] = (trace.build_tracer, run), tracer
    return tracer


def _as_body(task: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def body(*args: Any, **kwargs: Any) -> Any:
        run = current_run.get()
        if run is None or run.task is not task or run.has_started:
            return function(*args, **kwargs)
        run.has_started = run.is_in_body = True
        try:
            with time_limits(run):
                return function(*args, **kwargs)
        finally:
            run.is_in_body, run.is_collecting = False, True

    return body


def _ending(task_id: str) -> Run | None:
    run = current_run.get()
    if run is None or not run.ends_with(task_id):
        return None
    run.is_collecting = True  # before_start() may have raised
    return run


def mark_as_done(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> None:
    """Store a success. It is committed before any hook or receiver can report it."""
    call = partial(type(backend).mark_as_done, backend, task_id, *args, **kwargs)
    if (run := _ending(task_id)) is None:
        call()
        return
    _, request, is_stored = args
    if request.chord or (is_stored and not isinstance(backend, DisabledBackend)):
        record(backend, call)
    if run.successors or run.writes or _is_observed(run.task):
        run.commit()


def _is_observed(task: Any) -> bool:
    if signals.task_success.receivers or signals.task_postrun.receivers:
        return True
    kind = type(task)
    return kind.on_success is not Task.on_success or kind.after_return is not Task.after_return


def mark_as_retry(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> None:
    """Store the state RETRY together with the retry."""
    call = partial(type(backend).mark_as_retry, backend, task_id, *args, **kwargs)
    if (run := _ending(task_id)) is None:
        call()
        return
    record(backend, call)
    run.commit()


def mark_as_failure(
    backend: Any, task_id: str, exc: BaseException, traceback: Any = None, *args: Any, **kwargs: Any
) -> None:
    """Store a failure and make the message a dead letter; then call the inline errbacks."""
    call = partial(type(backend).mark_as_failure, backend, task_id, exc, traceback, *args, **kwargs)
    if (run := _ending(task_id)) is None or (request := kwargs.get("request")) is None:
        call()
        return
    run.writes.clear()  # the task's body has returned, but its result could not be sent on
    run.error = exc
    run.outcome = Rejection(reason=TASK_FAILED, description=f"{type(exc).__name__}: {text_of(exc)}")
    errbacks = (request.errbacks or []) if kwargs.get("call_errbacks", True) else []
    inline = [errback for errback in errbacks if _is_inline(errback, backend.app)]
    record(backend, partial(call, call_errbacks=False))
    call_errbacks(backend, request, [e for e in errbacks if e not in inline], exc, traceback)
    run.commit()
    call_errbacks(backend, request, inline, exc, traceback)


def call_errbacks(
    backend: Any, request: Any, errbacks: list[Any], error: BaseException, traceback: Any
) -> None:
    """Send or call some of the request's errbacks."""
    if errbacks:
        backend._call_task_errbacks(Context(vars(request), errbacks=errbacks), error, traceback)  # noqa: SLF001


def _is_inline(errback: Any, app: Any) -> bool:
    """Return whether Celery calls the errback in this process, instead of sending it."""
    header = getattr(app.tasks.get(errback["task"]), "__header__", None)
    return header is not None and not isinstance(header, partial) and arity_greater(header, 1)

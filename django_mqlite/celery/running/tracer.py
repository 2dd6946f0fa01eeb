"""Celery's tracer, with hooks at the end of a task's body and where its outcome is stored."""

import logging
from collections.abc import Callable
from functools import partial, wraps
from inspect import iscoroutine
from threading import Lock
from traceback import walk_tb
from types import SimpleNamespace
from typing import Any

from celery import signals
from celery.app import trace
from celery.app.task import Context, Task
from celery.backends.base import DisabledBackend
from celery.exceptions import Retry, TaskPredicate
from celery.utils.functional import maybe_list
from celery.utils.time import maybe_iso8601, maybe_make_aware
from celery.worker import strategy
from celery.worker.request import Request

from ...logs import log_name
from ...models import Message, Queue
from ...store.base.rules import MAX_UNCOUNTED_RETRIES, RECEIPT_LIFE_MS
from ...types import Abandonment, Completion, Rejection
from ...utils.error_text import describe_error, formattable, is_error, is_too_large, text_of
from ...utils.expansion import MAX_STORABLE
from ...utils.foreign_code import get_logger
from ...utils.formatting import printable
from ...utils.loop_marks import call_with_mark
from ...utils.tracebacks import task_exc_info
from ...worker.stop_signals import interrupt_if_stopped
from ..backend import ResultBackend
from ..exceptions import NotSupported
from ..monitoring.nodes import celery_worker
from ..results.other_backends import is_external, record
from ..runs import CommitFailed, TaskRun, current_run, write_records
from ..serializers.policy import writes_json
from ..sizes import check_result
from ..store import Records
from .time_limits import call_within_limits
from .worker_signals import Worker

logger = get_logger("django_mqlite.worker")

TASK_FAILED = "TaskFailed"
"""The reason of a dead letter whose failure Celery has recorded. The triggers ignore it."""

REJECTED_DELAY_MS = 1_000

_building = Lock()


def trace_run(run: TaskRun) -> Any:
    """Run the task in Celery's tracer and return the tracer's report."""
    task, request = run.task, run.request
    backend = task.backend
    if "mark_as_done" not in vars(backend):
        for hook in (mark_as_done, mark_as_failure, mark_as_retry):
            setattr(backend, hook.__name__, partial(hook, backend))
        if is_external(backend):  # like Celery's worker, do not subscribe to the results of others
            backend.on_task_call = lambda *_: None
    if strategy.logger.isEnabledFor(logging.INFO):
        _log_received(run)
    if signals.task_received.receivers:
        _send_received(run)
    return _tracer_of(task)(request["id"], request["args"], request["kwargs"], request)


def is_repeatable(task: Any) -> bool:
    return bool(task.acks_late or getattr(task, "retry_on_worker_lost", False))


def _log_received(run: TaskRun) -> None:
    """Log as Celery does. A project may change the text, and its handlers may read `data`."""
    request = run.request
    eta = maybe_iso8601(request.get("eta"))
    data = {
        "id": printable(request["id"]),
        "name": printable(request.get("shadow") or run.task.name),
        "args": request.get("argsrepr", ""),
        "kwargs": request.get("kwargsrepr", ""),
        "eta": eta and maybe_make_aware(eta, run.task.app.timezone),
    }
    strategy.logger.info(trace.LOG_RECEIVED, data, extra={"data": data})


def _send_received(run: TaskRun) -> None:
    request, app = run.request, run.task.app
    embed = {name: request.get(name) for name in ("callbacks", "errbacks", "chain", "chord")}
    received = Request(
        SimpleNamespace(delivery_info=request["delivery_info"], properties=request["properties"]),
        app=app,
        task=run.task,
        hostname=request["hostname"],
        headers=request,
        body=(request["args"], request["kwargs"], embed),
        decoded=True,
    )
    consumer = getattr(celery_worker(), "consumer", None) or Worker(app, request["hostname"])
    signals.task_received.send(consumer, request=received)


def _tracer_of(task: Any) -> Any:
    """Return the task's tracer. Sentry replaces build_tracer(), and tests replace the hooks."""
    parts = (trace.build_tracer, task.before_start, task.on_success, task.after_return)
    built_from, tracer = vars(task).get("_mqlite_tracer", (None, None))
    if built_from == parts:
        return tracer
    with _building:
        # As in Celery's worker: without it, calling the task would hide its request.
        trace._install_stack_protection()  # noqa: SLF001
        kind = type(task)
        if not hasattr(kind.__call__, "is_mqlite_body"):
            kind.__call__ = _as_body(kind.__call__)
        task.on_replace = partial(_on_replace, task)
        hostname = getattr(celery_worker(), "hostname", None)
        tracer = trace.build_tracer(task.name, task, hostname=hostname, app=task.app, Info=Ending)
        vars(task)["_mqlite_tracer"] = parts, tracer
    return tracer


def _as_body(call: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the __call__ of a task's class. Only the tracer's own call is the body of the run."""

    @wraps(call)
    def body(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        run = current_run.get()
        if run is None or run.has_started or run.task is not task:
            return call(task, *args, **kwargs)
        run.has_started = run.is_in_body = True
        try:
            result = call_within_limits(run, partial(call_with_mark, call, task, *args, **kwargs))
            run.message.delivery.raise_if_interrupted()
        except Exception as error:
            if _is_due_to_shutdown(run, error):
                raise CommitFailed(error) from None
            if not is_too_large(error):  # Celery formats it before any hook runs
                raise
            error.__cause__ = error.__context__ = None
            raise (error if isinstance(error, Retry) else formattable(error)) from None
        finally:
            run.is_in_body, run.is_collecting = False, True
            if run.live_states is not None:
                run.live_states.close()
        if iscoroutine(result):
            result.close()
            raise NotSupported(
                f"Task {task.name!r} has not run, because Celery does not await coroutines. Call "
                "it with async_to_sync() in a plain function, or use Django's @task."
            )
        return result

    vars(body)["is_mqlite_body"] = True
    return body


def _is_due_to_shutdown(run: TaskRun, error: Exception) -> bool:
    if run.message.delivery.is_interrupted:
        return True
    is_failure = not isinstance(error, TaskPredicate)  # Retry, Ignore and Reject
    return is_failure and is_repeatable(run.task) and interrupt_if_stopped(error)


def _on_replace(task: Any, signature: Any) -> Any:
    """Postpone the chords of a replacement too: its Ignore rolls back the task's atomic()."""
    if (run := current_run.get()) is None or task.request.is_eager:
        return type(task).on_replace(task, signature)
    run.is_replacing = True
    try:
        return type(task).on_replace(task, signature)
    finally:
        run.is_replacing = False


class Ending(trace.TraceInfo):  # type: ignore[misc]
    """The ends of a run for which the tracer stores no state. They too commit before any hook."""

    def handle_retry(self, task: Any, req: Any, store_errors: bool = True, **options: Any) -> Any:
        if (run := _ending(req.id)) and not store_errors:
            run.commit()
        error = self.retval.exc
        info = super().handle_retry(task, req, store_errors, **options)
        if run and is_fault(task, error):  # Celery logs a retry as INFO, without its traceback
            logger.warning(
                "%s will be retried: %s",
                log_name(run.message),
                printable(describe_error(error).short),
                exc_info=None if req.retries else task_exc_info(error),
            )
        return info

    def handle_ignore(self, task: Any, req: Any, **options: Any) -> None:
        if run := _ending(req.id):
            run.commit()
        super().handle_ignore(task, req, **options)

    def handle_reject(self, task: Any, req: Any, **options: Any) -> None:
        if run := _ending(req.id):
            run.successors.clear()
            if self.retval.requeue:
                run.outcome = Abandonment(delay_ms=REJECTED_DELAY_MS, counts=False)
                id, keep = run.message.pk, MAX_UNCOUNTED_RETRIES - 1
                write_records(lambda records: records.forget_postponements(id, keep=keep))
            else:
                description = text_of(self.retval.reason or "")
                run.outcome = Rejection(reason=_reason_of(self.retval), description=description)
                run.error = self.retval
            run.commit()
        super().handle_reject(task, req, **options)

    def handle_failure(self, task: Any, req: Any, *args: Any, **options: Any) -> Any:
        run = current_run.get()
        if run is None or not run.message.delivery.is_settled:
            return super().handle_failure(task, req, *args, **options)
        # Celery would store a second outcome, and call the errbacks and on_failure again.
        logger.error("a hook of task %r has failed", task.name, exc_info=self.retval)
        return None


def is_fault(task: Any, cause: object) -> bool:
    """Return whether the cause of a retry is an exception that the task does not expect."""
    return is_error(cause) and not _is_in_throws(task, cause)


def _is_in_throws(task: Any, error: BaseException) -> bool:
    return isinstance(error, tuple(maybe_list(getattr(task, "throws", None)) or ()))


def _reason_of(reject: Exception) -> str:
    """Return a fault's reason if Celery has raised Reject itself, because a retry was not sent.

    Only the traceback shows that: Task.retry() raises `Reject(exc, requeue=False)`, as tasks do.
    """
    *_, (origin, _) = walk_tb(reject.__traceback__)
    return "RetryNotSent" if origin.f_globals.get("__name__") == Task.__module__ else "Rejected"


def _ending(task_id: str) -> TaskRun | None:
    run = current_run.get()
    if run is None or not run.ends_with(task_id):
        return None
    run.is_collecting = True  # before_start() may have raised
    return run


def mark_as_done(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> None:
    """Store a success. It is committed before any hook or receiver can report it."""
    call = partial(type(backend).mark_as_done, backend, task_id, *args, **kwargs)
    run = current_run.get()
    if run is None or not run.has_started or _ending(task_id) is None:  # the project's own call
        call()
        return
    result, request, is_stored = args
    if request.chord or (is_stored and not isinstance(backend, DisabledBackend)):
        is_checked = is_stored and isinstance(backend, ResultBackend)
        if not is_checked and writes_json(backend.serializer):
            check_result(result, MAX_STORABLE)
        record(backend, call)
    if _is_observed(run.task):
        run.commit()
    else:
        run.commit_soon()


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
    # Without its mark, a redrive can run.
    write_records(lambda records: records.delete("revoked", task_id), owner=run.owner)
    if _is_in_throws(run.task, exc):
        run.outcome = Completion()  # an expected error needs no operator
        write_records(partial(_note_expected_error, run.message, type(exc).__name__))
    else:
        description = f"{type(exc).__name__}: {text_of(exc)}"
        run.outcome, run.error = Rejection(reason=TASK_FAILED, description=description), exc
    record(backend, partial(call, call_errbacks=False))
    if kwargs.get("call_errbacks", True):
        commit_with_errbacks(run, backend, request, exc, traceback)
    else:
        run.commit()


def _note_expected_error(message: Message, name: str, records: Records) -> None:
    """Store the error for as long as `mqlite why` would report the message as completed."""
    queues = Queue.objects.using(message._state.db).filter(name=message.queue)
    kept_ms = queues.values_list("retain_completed_ms", flat=True).first() or 0
    records.put("expected", str(message.pk), name, max(kept_ms, RECEIPT_LIFE_MS))


def commit_with_errbacks(
    run: TaskRun, backend: Any, request: Any, error: BaseException, traceback: Any
) -> None:
    """Commit the run together with the errbacks that are sent, then call the inline ones."""

    def call(*, inline: bool) -> None:
        if errbacks := [e for e in request.errbacks or () if _is_inline(e, backend) == inline]:
            context = Context(vars(request), errbacks=errbacks)
            backend._call_task_errbacks(context, error, traceback)  # noqa: SLF001

    call(inline=False)
    run.commit()
    call(inline=True)


def _is_inline(errback: Any, backend: Any) -> bool:
    """Return whether Celery calls the errback in this process, instead of sending it."""
    header = getattr(backend.app.tasks.get(errback["task"]), "__header__", None)
    if header is None or isinstance(header, partial):
        return False
    return bool(backend._errback_arity_greater(backend.app.signature(errback), 1))  # noqa: SLF001

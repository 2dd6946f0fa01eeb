"""The handler of Celery's messages: decide whether a task may start, then run it."""

from collections.abc import Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any

from celery import states
from celery.exceptions import NotRegistered, Reject
from celery.utils.nodenames import gethostname
from django.db import Error

from ...exceptions import MqliteError, TransactionLeftOpen
from ...exceptions import Reject as DeadLetter
from ...handlers import Handler
from ...handlers.retries import NOT_RETRIED, RetryPolicy, postpone
from ...message import CELERY_RETRY
from ...models import Message
from ...timing import epoch_ms
from ...types import Abandonment, HandlerResult, Outcome, Rejection
from ...utils.error_text import describe_error, is_interruption, stored_failures
from ...utils.foreign_code import is_interrupt
from .. import envelope
from ..monitoring.nodes import celery_worker, this_node
from ..owners import stored_id
from ..project import app_of_task, celery_app, import_tasks, other_apps
from ..results import chords
from ..results.sweep import report
from ..runs import CommitFailed, TaskRun, read, records, running, write_records
from ..serializers.values import rejecting_undecodable
from .rate_limits import is_postponed
from .time_limits import hard_limit_ms, prepare_limits
from .tracer import is_fault, is_repeatable, trace_run

RETRIES = RetryPolicy(give_up_on=(TimeoutError, TransactionLeftOpen))
"""The worker raises these two after a task has run. Other errors precede its start."""

TIMEOUT = "builtins.TimeoutError"

NEW_CALL_MARK_MS = 3 * 3_600_000
"""The time for which a mark applies to a new call, as in migration 0003."""


def handler_of(message: Message) -> Handler:
    """Return the handler of the message."""
    app = _app_of(message)
    task = app.tasks.get(message.subject)
    return Handler(
        queue=message.queue,
        function=partial(handle, app),
        timeout_ms=hard_limit_ms(message, task),
        retries=RETRIES,
        keeps_log=getattr(task, "keep_log", False) is True,
    )


def _app_of(message: Message) -> Any:
    if not other_apps(app := celery_app()):
        return app
    return app_of_task(message.subject, envelope.sender_in(bytes(message.body)))


def handle(app: Any, message: Message) -> HandlerResult:
    """Run the message's task, or end its chord, or report its failure."""
    previous = celery_app()
    import_tasks(app)
    run = TaskRun(message, _request(message))
    app.set_current()
    try:
        with running(run):
            if message.reply_to == envelope.JOIN:
                _decode(run, app)
                chords.join(run, app)
            elif message.reply_to == envelope.REPORT:
                report(run, app)
            elif _may_start(run, app):
                _decode(run, app)
                return _run_task(run)
            return run.result()
    except CommitFailed as failure:
        raise failure.reason from None
    finally:
        previous.set_current()
        run.is_collecting = False  # a thread that the task has started may still send


def _request(message: Message) -> dict[str, Any]:
    try:
        request = envelope.request_of(bytes(message.body), message.queue)
    except Exception as error:  # noqa: BLE001 - its text may quote the body
        raise DeadLetter("NotATask", f"the body cannot be read: {type(error).__name__}") from None
    worker = celery_worker()
    request["hostname"] = worker.hostname if worker else message.locked_by or gethostname()
    return request


def _decode(run: TaskRun, app: Any) -> None:
    with rejecting_undecodable("the call"):
        run.request |= envelope.accepted_call(bytes(run.message.body), app)


def _may_start(run: TaskRun, app: Any) -> bool:
    """Return whether the task starts now. If it does not, set the outcome."""
    message, request = run.message, run.request
    task = run.task = app.tasks.get(request.get("task"))
    if task is None:
        postpone(message)  # newer code may be about to take over
        if message.delivery.ending.postponed_ms is not None:
            raise NotRegistered(request.get("task"))
        raise DeadLetter("UnknownTask", f"no Celery task is registered as {message.subject!r}")
    unfinished = _unfinished_delivery(message)
    if refusal := _refusal(run, app, unfinished):
        run.outcome = refusal
        return False
    if is_postponed(run):
        return False
    prepare_limits(run)
    was_returned = message.errors is not None and not task.rate_limit  # by Reject(requeue=True)
    request["delivery_info"]["redelivered"] = unfinished is not None or was_returned
    return True


def _unfinished_delivery(message: Message) -> Mapping[str, Any] | None:
    """Return the failure of an earlier delivery that may have started the task, or None.

    A delivery is known not to have started it only if it raised an error, in middleware for
    example: _run_task() never lets the worker retry a task that must not run twice.
    """
    failures = stored_failures(message.errors)
    if any(map(is_interruption, failures)) and message.interruptions:  # those are not counted
        return failures[-1]
    for delivery in range(message.delivery_count - 1, 0, -1):
        failure = failures.pop() if failures else {}
        has_raised = failure.get("traceback") and failure.get("class") != TIMEOUT
        if not has_raised or failure.get("delivery") != delivery:
            return failure
    return None


def _refusal(run: TaskRun, app: Any, unfinished: Mapping[str, Any] | None) -> Rejection | None:
    """Return the reason why the task must not start. The sweep passes it on to Celery."""
    message, request = run.message, run.request
    if unfinished is not None:
        cause = unfinished.get("message") or "no reason was recorded"
        if unfinished.get("class") == TIMEOUT:
            return Rejection(reason="TimeLimitExceeded", description=cause)
        if not is_repeatable(run.task):
            return _lost(cause)
    if message.expires_at and (envelope.seconds_until(request.get("expires"), app) or 0) < 0:
        return Rejection(reason="TTLExpired", description="its time to live was over")
    if _is_revoked(run):
        return Rejection(reason="Discarded", description="the task was revoked")
    return None


def _is_revoked(run: TaskRun) -> bool:
    """Return whether the task has a mark. Usually, the trigger of migration 0003 has looked.

    For an id with a tenant's suffix, it misses the marks of 0.9.0, so its rule is repeated here.
    """
    message, id, owner = run.message, run.request["id"], run.owner
    is_later = message.reply_to in (CELERY_RETRY, envelope.NEXT) or message.errors is not None
    may_be_marked = is_later and not message.delivery.claim.is_successor
    if not may_be_marked and stored_id(id, owner) == id:
        return False
    if (marked_at := read(lambda: records(owner).get("revoked", id))) is None:
        return False
    if is_later or int(marked_at) >= epoch_ms(message.enqueued_at) - NEW_CALL_MARK_MS:
        return True
    write_records(lambda rows: rows.delete("revoked", id), owner=owner)
    return False


def _lost(cause: str) -> Rejection:
    return Rejection(
        reason="WorkerLost",
        description=f"the end of the task was not recorded ({cause}). It may have run, in part or "
        "completely, and it does not set acks_late, so it is not run again.",
    )


def _run_task(run: TaskRun) -> HandlerResult:
    run.has_state = bool(run.request.get("retries")) or run.message.errors is not None
    node = this_node()
    try:
        with node.running(run.task.name, run.message.pk) if node else nullcontext():
            _trace(run)
        return run.result()
    except BaseException as raised:
        error = raised.reason if isinstance(raised, CommitFailed) else raised
        if run.message.delivery.is_settled or is_interrupt(error):
            raise
        return HandlerResult(outcome=_outcome_of(error, run.task), error=error)


def _outcome_of(error: BaseException, task: Any) -> Outcome:
    """Return the outcome of a run whose end the tracer could not record."""
    cause = describe_error(error).short
    if isinstance(error, MqliteError) and not isinstance(error, Error):  # it would happen again
        return Rejection(reason=NOT_RETRIED, description=cause)
    return Abandonment() if is_repeatable(task) else _lost(cause)


def _trace(run: TaskRun) -> None:
    try:
        info = trace_run(run).info
    except Reject:  # by a hook, after the commit
        return
    if info is not None and info.state == states.RETRY:
        cause = getattr(info.retval, "exc", None)
        name = type(cause).__name__ if is_fault(run.task, cause) else ""
        run.message.delivery.ending.mark_retried(name)

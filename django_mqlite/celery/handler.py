"""The handler of Celery's messages: decide whether a task may start, then run it."""

from typing import Any

from celery import states
from celery.exceptions import NotRegistered, Reject
from celery.utils.nodenames import gethostname
from django.db import connections

from ..exceptions import Reject as DeadLetter
from ..handlers import Handler
from ..handlers.retries import RetryPolicy, postpone
from ..message import CELERY_RETRY
from ..models import Message
from ..types import Abandonment, HandlerResult, Rejection
from ..utils.error_text import stored_failures, text_of
from . import chords, envelope, store
from .limits import rate_delay_ms
from .project import celery_app, import_tasks
from .runs import Abort, Run, running
from .sweep import report
from .tracer import trace_run

RETRIES = RetryPolicy(give_up_on=(TimeoutError,))
"""A task's own errors never reach the policy. A task is not repeated after its hard time limit."""

REQUEUE_DELAY_MS = 1_000


def handler_of(message: Message) -> Handler:
    """Return the handler of the message."""
    return Handler(queue=message.queue, function=handle, retries=RETRIES)


def handle(message: Message) -> HandlerResult:
    """Run the message's task, or end its chord, or report its failure."""
    app = celery_app()
    import_tasks(app)
    run = Run(message, _request(message))
    try:
        with running(run):
            if message.reply_to == envelope.JOIN:
                chords.join(run, app)
            elif message.reply_to == envelope.REPORT:
                report(run, app)
            else:
                _run_task(run, app)
            return run.result()
    except Abort as abort:
        raise abort.reason from None


def _request(message: Message) -> dict[str, Any]:
    # An interrupted delivery is not counted, but the task has started.
    redelivered = message.delivery_count > 1 or bool(message.errors and message.interruptions)
    try:
        request = envelope.request_of(bytes(message.body), message.queue, redelivered=redelivered)
    except Exception as error:
        raise DeadLetter("NotATask", f"the body cannot be read: {type(error).__name__}") from error
    request["hostname"] = message.locked_by or gethostname()
    return request


def _run_task(run: Run, app: Any) -> None:
    message, request = run.message, run.request
    task = run.task = app.tasks.get(request.get("task"))
    if task is None:
        postpone(message)  # newer code may be about to take over
        if message.postponed_ms is not None:
            raise NotRegistered(request.get("task"))
        raise DeadLetter("UnknownTask", f"no Celery task is registered as {message.subject!r}")
    if refusal := _refusal(run, app):
        run.outcome = refusal
        return
    is_limited = task.rate_limit and not app.conf.worker_disable_rate_limits
    if is_limited and (delay_ms := rate_delay_ms(run.using, task.name, task.rate_limit)):
        run.outcome, message.is_suspended = Abandonment(delay_ms=delay_ms, counts=False), True
        return
    run.has_state = bool(request.get("retries")) or message.errors is not None
    try:
        info = trace_run(run).info
    except Abort:
        raise
    except Reject:  # by a hook, after the commit
        return
    if info is not None and info.state == states.REJECTED:
        _reject(run, info.retval)


def _refusal(run: Run, app: Any) -> Rejection | None:
    """Return the reason why the task must not start. The sweep passes it on to Celery."""
    message, request, task = run.message, run.request, run.task
    if request["delivery_info"]["redelivered"]:
        last = (stored_failures(message.errors) or [{}])[-1]
        if last.get("class") == "builtins.TimeoutError":
            return Rejection(reason="TimeLimitExceeded", description=last.get("message") or "")
        if not (task.acks_late or getattr(task, "retry_on_worker_lost", False)):
            return Rejection(
                reason="WorkerLost",
                description="the task was started before and did not finish. It may have had "
                "effects, and it does not set acks_late, so it is not run again.",
            )
    if message.expires_at and (envelope.seconds_until(request.get("expires"), app) or 0) < 0:
        return Rejection(reason="TTLExpired", description="its time to live was over")
    if message.reply_to in (CELERY_RETRY, envelope.NEXT) and _is_revoked(run):
        return Rejection(reason="Discarded", description="the task was revoked")
    return None


def _is_revoked(run: Run) -> bool:
    connection = connections[run.using]
    return store.GET.one(connection, kind="revoked", name=run.request["id"], now=0) is not None


def _reject(run: Run, reject: Any) -> None:
    run.successors.clear()
    if reject.requeue:
        run.outcome = Abandonment(delay_ms=REQUEUE_DELAY_MS, counts=False)
    else:
        run.outcome = Rejection(reason="Rejected", description=text_of(reject.reason or ""))
        run.error = reject

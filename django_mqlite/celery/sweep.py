"""The sweep: pass on to Celery the ends that its tracer has not seen, and delete expired rows.

A trigger leaves a note when a task is discarded, deleted, timed out or lost. The sweep stores its
state, which also fails its chord and the links after it. Errbacks are the project's code, so a
*report* message calls them in a worker.
"""

import json
from functools import partial
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import exceptions, signals, states
from celery.app.task import Context
from django.db import Error, connections

from .. import timing
from ..models import Queue
from ..transactions import after_commit, write_transaction
from ..types import UNFINISHED
from ..utils.foreign_code import get_logger
from ..verbs.support.decorator import verb
from . import chords, envelope, store
from .foreign import is_external, record
from .project import celery_app, is_broker_of
from .runs import Run, running

logger = get_logger("django_mqlite.worker")

REVOCATIONS = {"Discarded": "revoked", "Deleted": "revoked", "TTLExpired": "expired"}

ERRORS = {
    "Rejected": exceptions.Reject,
    "TimeLimitExceeded": exceptions.TimeLimitExceeded,
    "UnknownTask": exceptions.NotRegistered,
}
"""Celery's exception for the reason of a dead letter. The default is WorkerLostError."""


@verb(retries=True)
def sweep(using: str, *, limit: int) -> int:
    """Handle a batch of notes and expired rows; return their number. Only reads while idle."""
    app = celery_app()
    if not is_broker_of(app):
        return 0
    due = store.DUE.all(connections[using], now=timing.now_ms(), limit=limit)
    if not due:
        return 0
    with running(None), write_transaction(using) as (connection, now):
        for kind, name in due:
            row = store.TAKE_DUE.one(connection, kind=kind, name=name, now=now)
            if row is not None and kind == "chord":
                store.DELETE.run(connection, kind="part", name=name)
            elif row is not None and kind == "ended":
                _pass_on_guarded(using, app, *row)
    return len(due)


def _pass_on_guarded(using: str, app: Any, id: int, reason: str, facts: str, body: bytes) -> None:
    try:
        with write_transaction(using) as (connection, _):
            if store.STATE.text(connection, id=id) not in UNFINISHED:  # or it has been redriven
                _pass_on(using, app, {**json.loads(facts), "reason": reason}, bytes(body))
    except Error:
        raise
    except Exception:  # one unreadable message must not stop the sweep
        logger.exception("the end of message #%s could not be passed on to Celery", id)


def _pass_on(using: str, app: Any, facts: dict[str, Any], body: bytes) -> None:
    if facts["role"] == envelope.REPORT or facts["reason"] == "NotATask":
        return
    queue = facts["queue"]
    if not Queue.objects.using(using).filter(name=queue).exists():
        queue = app.conf.task_default_queue
    request = Context(envelope.request_of(body, queue))
    task = app.tasks.get(request.get("task"))
    backend = app.backend if task is None else task.backend
    revocation = REVOCATIONS.get(facts["reason"])
    if not is_external(backend):
        _store_end(backend, request, facts)
    store.DELETE.run(connections[using], kind="revoked", name=request.id)  # so a redrive can run
    if facts["role"] == envelope.JOIN:
        return
    if revocation:
        details = {"terminated": False, "signum": None, "expired": revocation == "expired"}
        after_commit(using, partial(signals.task_revoked.send, task, request=request, **details))
    if not revocation or is_external(backend):
        properties = {
            name: str(facts[name] or "") for name in ("reason", "error_class", "description")
        }
        chords.enqueue_own(queue, body, envelope.REPORT, json.dumps(properties))


def _store_end(backend: Any, request: Any, facts: dict[str, Any]) -> None:
    revocation = REVOCATIONS.get(facts["reason"])
    error = exceptions.TaskRevokedError(revocation) if revocation else _error(facts)
    state = states.REVOKED if revocation else states.FAILURE
    options = {"request": request, "call_errbacks": False, "state": state}
    record(backend, partial(backend.mark_as_failure, request.id, error, **options))


def _error(facts: dict[str, Any]) -> Exception:
    reason = "TimeLimitExceeded" if facts["error_class"] == "TimeoutError" else facts["reason"]
    error: Exception = ERRORS.get(reason, exceptions.WorkerLostError)(facts["description"])
    return error


def report(run: Run, app: Any) -> None:
    """Call the errbacks and the hooks of a task whose failure the sweep has stored."""
    request = Context(run.request)
    task = app.tasks.get(request.get("task"))
    if is_external(backend := app.backend if task is None else task.backend):
        with running(None):  # if the backend is down, this message is retried
            _store_end(backend, request, run.message.properties)
    if run.message.properties["reason"] in REVOCATIONS:
        return
    run.is_collecting = True
    try:
        raise _error(run.message.properties)
    except Exception as error:  # noqa: BLE001 - errbacks and receivers expect a current exception
        info = ExceptionInfo()
        if request.errbacks:
            app.backend._call_task_errbacks(request, error, info.traceback)  # noqa: SLF001
        run.commit()
        if task is not None:
            _call_hooks(task, request, error, info)


def _call_hooks(task: Any, request: Any, error: Exception, info: Any) -> None:
    task.request_stack.push(request)
    try:
        task.on_failure(error, request.id, request.args, request.kwargs, info)
        signals.task_failure.send(
            task, task_id=request.id, exception=error, args=request.args, kwargs=request.kwargs,
            traceback=error.__traceback__, einfo=info,
        )  # fmt: skip
    finally:
        task.request_stack.pop()

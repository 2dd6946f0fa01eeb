"""The sweep: pass on to Celery the ends that its tracer has not seen, and delete expired rows.

A trigger writes an *end record* when a task is discarded, deleted, timed out or lost. The sweep
stores the task's state, which also fails its chord and later links. It runs in a worker's main
loop, so a *report* message does whatever may block: errbacks, signals and external backend calls.
"""

import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import exceptions, signals, signature, states
from celery.app import trace
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from django.db import Error, connections
from kombu.exceptions import ContentDisallowed

from ... import timing
from ...exceptions import MqliteError
from ...handlers.middleware import without_middleware
from ...libsql.errors import TransactionTooLarge
from ...models import Message, Queue
from ...queue.support.decorator import operation
from ...tenants.schemas import SCHEMA, has_schemas
from ...transactions import can_commit, short_lock_waits, write_transaction
from ...transactions.notifier import notify_results_after_commit
from ...types import NewMessage
from ...utils.engines import engine_of
from ...utils.error_text import stored_failures
from ...utils.foreign_code import get_logger
from .. import envelope
from ..backend import ResultBackend
from ..owners import with_suffix
from ..project import app_of_task, celery_app, is_broker_of, stored_name
from ..running.context import context_of, inherited_properties
from ..running.tracer import commit_with_errbacks
from ..runs import TaskRun, owner_of, running, write, write_records
from ..sending.writes import Write, make_writes
from ..serializers.outlines import stand_in_for
from ..serializers.policy import writes_json
from ..store import Records, with_allowed_priority
from . import chords
from .other_backends import is_external, record

logger = get_logger("django_mqlite.worker")

type Facts = Mapping[str, str]
"""The contents of an end record, which are also the properties of its report."""

REVOCATIONS = {"Discarded": "revoked", "Deleted": "revoked", "TTLExpired": "expired"}

ERRORS = {
    "ContentDisallowed": ContentDisallowed,
    "NotATask": exceptions.InvalidTaskError,
    "Rejected": exceptions.Reject,
    "RetryNotSent": exceptions.Reject,
    "TimeLimitExceeded": exceptions.TimeLimitExceeded,
    "UnknownTask": exceptions.NotRegistered,
    "WorkerLost": exceptions.WorkerLostError,
    "TimeoutError": exceptions.TimeLimitExceeded,
    **dict.fromkeys(
        ("Interrupted", "LeaseExpired", "LeaseReleased", "SystemExit", "WorkerDied"),
        exceptions.WorkerLostError,
    ),
}
"""Celery's exception for a dead letter's reason, or else for the class of its last error."""

RETRY_MS = 10_000
"""The delay before retrying an end record that could not be passed on."""

SHORT_BATCH = 25
TOO_LARGE_RETRY_MS = 60_000

BROKEN_CHORD_MS = 30 * 86_400_000
"""The time for which the dead letter of a chord's join can be redriven."""


@operation(retries=True)
def sweep(using: str, *, limit: int) -> int:
    """Handle a batch of end records and expired rows; return their number. Only reads if idle."""
    if not is_broker_of(celery_app()):
        return 0
    if engine_of(connections[using]).has_short_transactions:
        limit = min(limit, SHORT_BATCH)
    due = Records(connections[using], timing.now_ms()).due(limit)
    if not due:
        return 0
    writes = {
        name: _prepare(using, name, value, bytes(body))
        for kind, name, value, body in due
        if kind == "ended"
    }
    try:
        return _take(using, due, writes)
    except TransactionTooLarge:  # try them singly and later, so that one cannot block the rest
        with write_transaction(using) as begun:
            for index, name in enumerate(writes):
                Records(*begun).expire("ended", name, TOO_LARGE_RETRY_MS + index * RETRY_MS)
        raise


def _take(using: str, due: list[tuple[Any, ...]], writes: Mapping[str, list[Write]]) -> int:
    with running(None), short_lock_waits(using), write_transaction(using) as begun:
        records = Records(*begun)
        if writes:
            notify_results_after_commit(connections[using])
        return sum(
            _pass_on(using, records, name, writes[name]) if value else records.take(kind, name)
            for kind, name, value, _ in due
        )


def _pass_on(using: str, records: Records, id: str, writes: Sequence[Write]) -> bool:
    """Replace the end record with its writes, unless another sweep or a redrive has taken it."""
    try:
        with write_transaction(using):
            if not records.take("ended", id):
                return False
            make_writes(writes)
    except Exception as error:  # one end record must not stop the others
        if not can_commit(using):
            raise
        cause = error if isinstance(error, MqliteError) else type(error).__name__  # never a value
        logger.warning("the end of task #%s will be passed on to Celery later: %s", id, cause)
        records.expire("ended", id, RETRY_MS)
    return True


def _prepare(using: str, id: str, end_record: str, body: bytes) -> list[Write]:
    """Return an end record's writes. Decoding runs project code, so no transaction is open."""
    facts = {name: value or "" for name, value in json.loads(end_record).items()}
    if facts["role"] == envelope.REPORT:
        return []
    app = app_of_task(facts["task"], envelope.sender_in(body))
    letter = Message.unscoped.using(using).filter(pk=id)
    stored = letter.values_list("properties", "errors").first()
    owner = None if stored else envelope.owner_in_body(body)  # that of a deleted message
    properties, errors = stored or (owner and {SCHEMA: owner}, None)
    if facts["error_class"] == "TimeoutError" and (failures := stored_failures(errors)):
        facts["traceback"] = failures[-1].get("traceback", "")  # where the blocked code was
    if not Queue.objects.using(using).filter(name=facts["queue"]).exists():
        facts["queue"] = stored_name(app.conf.task_default_queue)
    for readable in (_unchanged, _without_arguments, _only_the_id):
        message = Message(queue=facts["queue"], properties=properties)
        run = TaskRun(
            message, {"id": None}, is_collecting=True, has_known_owner=bool(stored or owner)
        )
        run.message._state.db = using
        try:
            with running(run):
                _collect(run, app, facts, readable(body, facts))
        except Error:
            raise
        except Exception:  # noqa: BLE001, S112 - pass on as much as can be read
            continue
        return run.writes
    logger.error("the end of task %r cannot be passed on to Celery", facts["id"])
    return []


def _unchanged(body: bytes, facts: Facts) -> bytes:
    return body


def _without_arguments(body: bytes, facts: Facts) -> bytes:
    return json.dumps({**json.loads(body), "args": [], "kwargs": {}}).encode()


def _only_the_id(body: bytes, facts: Facts) -> bytes:
    parts = {"args": [], "kwargs": {}, "embed": {}, "properties": {}, "content_type": envelope.JSON}
    id = (
        facts["id"].removesuffix(with_suffix("", owner)) if (owner := owner_of("")) else facts["id"]
    )
    return envelope.encode({**parts, "headers": {"id": id, "task": facts["task"]}})


def _collect(run: TaskRun, app: Any, facts: Facts, body: bytes) -> None:
    request = Context(fields := envelope.request_of(body, facts["queue"]))
    run.message.body, run.request = body, {**fields, "id": None}
    if not request.id:
        return
    is_left = _is_left_to_report(run, _backend_of(request, app))
    if not is_left:
        _store_end(app, request, facts)
    change = partial(write_records, owner=run.owner)
    change(lambda records: records.delete("revoked", request.id))  # so a redrive can run
    if facts["role"] == envelope.JOIN:
        keep_ms = 0 if facts["reason"] == "Deleted" else BROKEN_CHORD_MS
        change(lambda records: records.expire("chord", records.chord_name(request.group), keep_ms))
        change(lambda records: records.delete("result", request.id))
    if not _revocation(facts) or is_left or signals.task_revoked.receivers:
        properties = inherited_properties(run.message, **facts)
        new = chords.internal_message(facts["queue"], body, envelope.REPORT, properties)
        write(partial(_enqueue_report, new))


def _enqueue_report(report: NewMessage) -> None:
    messages = without_middleware(Message.objects)
    messages.enqueue(report.queue, with_allowed_priority(messages.connection, report))


def _is_left_to_report(run: TaskRun, backend: Any) -> bool:
    """Return whether the sweep must not call the backend.

    To end a chord, django-celery-results decodes its results and needs its errbacks. With
    django-tenants, each schema may have its own table of results.
    """
    if isinstance(backend, ResultBackend | DisabledBackend):
        return False
    has_canvas = bool(run.request.get("chain") or run.request.get("chord"))
    is_plain = writes_json(backend.serializer) and not envelope.opaque_serializer(
        bytes(run.message.body)
    )
    return is_external(backend) or has_schemas() or (has_canvas and not is_plain)


def _backend_of(request: Any, app: Any) -> Any:
    task = app.tasks.get(request.get("task"))
    return app.backend if task is None else task.backend


def _store_end(app: Any, request: Any, facts: Facts) -> None:
    backend = _backend_of(request, app)
    state = states.REVOKED if _revocation(facts) else states.FAILURE
    options = {"request": request, "call_errbacks": False, "state": state}
    options["traceback"] = facts.get("traceback")
    options["store_result"] = _is_stored(app.tasks.get(request.get("task")), request, facts)
    record(backend, partial(backend.mark_as_failure, request.id, _error(facts), **options))


def _is_stored(task: Any, request: Any, facts: Facts) -> bool:
    """Apply ignore_result as Celery does: not to revoke(), and not to an unknown task."""
    if task is None or facts["role"] == envelope.JOIN or facts["reason"] == "Discarded":
        return True
    is_ignored = trace.get_actual_ignore_result(task, request)
    return bool(task.store_errors_even_if_ignored or not is_ignored)


def _revocation(facts: Facts) -> str | None:
    return None if facts["role"] == envelope.JOIN else REVOCATIONS.get(facts["reason"])


def _error(facts: Facts) -> Exception:
    text = facts["description"] or facts["reason"]
    kind = ERRORS.get(facts["reason"]) or ERRORS.get(facts["error_class"], exceptions.TaskError)
    if facts["role"] == envelope.JOIN:
        kind, text = exceptions.ChordError, f"The chord's body was not sent: {facts['reason']}"
    elif revocation := _revocation(facts):
        kind, text = exceptions.TaskRevokedError, revocation
    error: Exception = kind(text)
    return error


def report(run: TaskRun, app: Any) -> None:
    """Pass on the part of a task's end that the sweep has left to a worker."""
    task_id = run.request["id"]
    try:
        run.request |= envelope.accepted_call(bytes(run.message.body), app)
    except Exception:  # noqa: BLE001 - the hooks still learn of the failure
        run.request |= stand_in_for(run.request, app)
        if run.message.properties["role"] == envelope.JOIN:
            return
    with context_of(run, app, id=f"{task_id}:report", parent_id=task_id):
        _report(run, app)


def _report(run: TaskRun, app: Any) -> None:
    request, facts = Context(run.request), run.message.properties
    task, backend = app.tasks.get(request.get("task")), _backend_of(request, app)
    # A redrive may have overtaken this report. If the backend is down, the report is retried.
    if _is_left_to_report(run, backend) and backend.get_state(request.id) != states.SUCCESS:
        with running(None):
            _store_end(app, request, facts)
    if revocation := _revocation(facts):
        run.commit()
        details = {"terminated": False, "signum": None, "expired": revocation == "expired"}
        signals.task_revoked.send(task, request=request, **details)
        return
    run.is_collecting = True
    try:
        raise _error(facts)
    except Exception as error:  # noqa: BLE001 - errbacks and receivers expect a current exception
        if facts["role"] == envelope.JOIN:
            app.backend.chord_error_from_stack(signature(request.chain[0], app=app), error)
            return
        info = ExceptionInfo()
        commit_with_errbacks(run, backend, request, error, info.traceback)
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

"""The hooks through which the core runs Celery's tasks."""

import json
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from typing import Any

from django.db import connections

from .. import timing
from ..extensions.app_hooks import CeleryHooks
from ..extensions.base import ErasureScope, FailedTask, ShutdownEvents
from ..handlers import Handler
from ..message import CELERY
from ..message.opaque import is_opaque
from ..message.task_properties import CELERY_OWN
from ..models import Message
from ..queue.selection.mentions import may_mention
from ..recurrence import Schedule
from ..types import NewMessage
from ..utils.words import Words
from .beat import beat_schedules
from .catalog import check_envelope, declared_limit_ms, function_named, known_tasks
from .envelope import accepted_call, owner_in_body, request_of, sender_in
from .models import Record
from .owners import active_owner
from .project import app_of_task, celery_apps, import_tasks, routed_queues
from .results.progress import progress_bar, read_report
from .sending.queues import created_queues
from .sizes import encoded_argument
from .store import ANY_DUE, RETRIES, Records
lazy from . import transport  # noqa: F401 - for preload(); Kombu imports it for the first call
lazy from .results import sweep
lazy from .running import handler, worker_signals
lazy from .tenant_records import TenantRecords


class CeleryExtension(CeleryHooks):
    tables: Mapping[str, tuple[str, ...]] = {"mqlite_celery": ("kind", "name", "member")}
    queue_setting = "Celery's routes"
    sweep_probe = ANY_DUE

    queues = staticmethod(routed_queues)
    created_queues = staticmethod(created_queues)
    known_tasks = staticmethod(known_tasks)
    declared_limit_ms = staticmethod(declared_limit_ms)
    function_named = staticmethod(function_named)
    progress_bar = staticmethod(progress_bar)
    progress_report = staticmethod(read_report)

    def report_failure(self, failed: FailedTask) -> bool:
        return failed.reason == "TaskFailed"  # Celery's tracer has logged it

    def handler_of(self, message: Message) -> Handler:
        return handler.handler_of(message)

    def call_of(self, message: Message) -> Mapping[str, Any] | None:
        if message.reply_to in CELERY_OWN:
            return None
        app = app_of_task(message.subject, sender_in(body := bytes(message.body)))
        call = request_of(body, message.queue) | accepted_call(body, app)
        return {**call, "args": list(call["args"])}

    def edited_call(self, letter: Message, message: NewMessage, data: Any) -> None:
        if letter.reply_to not in CELERY_OWN and not is_opaque(data):
            check_envelope(str(letter.subject), data)

    def argument_encoders(self) -> list[Callable[[Any, str], str]]:
        return [encoded_argument]

    def messages_of_ids(self, using: str, ids: Collection[str]) -> list[Any]:
        """Sort in Python, so that only the index of correlation ids fits the query."""
        if owner := active_owner():
            calls = TenantRecords(connections[using], timing.now_ms(), owner=owner).calls(ids)
            return sorted((c.pk, id, c.state, c.queue) for id in calls for c in calls[id])
        tasks = Message.unscoped.using(using).filter(correlation_id__in=ids, content_type=CELERY)
        return sorted(tasks.order_by().values_list("pk", "correlation_id", "state", "queue"))

    def expected_error(self, using: str, id: int) -> str | None:
        connection = connections[using]
        if Record._meta.db_table not in connection.introspection.table_names():
            return None  # other messages are explained before this app is migrated
        return Records(connection, timing.now_ms()).get("expected", str(id))

    def count_retries(self, using: str, queue: str) -> int:
        return RETRIES.integer(connections[using], queue=queue) or 0

    def schedules(self) -> list[Schedule]:
        return list({schedule.name: schedule for schedule in beat_schedules().values()}.values())

    def import_errors(self) -> list[Exception]:
        return [error for app in celery_apps() for error in import_tasks(app)]

    def before_deleting_queue(self, using: str, queue: str) -> None:
        """Discard running tasks: the deletion of a locked message would count as its completion."""
        messages = Message.unscoped.using(using)
        messages.filter(queue=queue, state="locked", content_type=CELERY).discard()

    def erase(self, using: str, words: Words, ids: Collection[int], scope: ErasureScope) -> None:
        """Delete results. The sweep still needs an end record, and a chord needs its parts."""
        schema = scope.schema
        if scope.is_filtered:  # a record does not name its message
            return
        records = Record.objects.using(using)
        states = records.filter(may_mention("value", words), kind__in=("result", "group", "value"))
        if schema is not None:
            states = states.filter(body=schema.encode())
        for pk, value in states.values_list("pk", "value"):
            if words.are_in_stored(value):
                records.filter(pk=pk).delete()
        may_have = may_mention("value", words) | may_mention("body", words)
        for record in records.filter(may_have, kind="ended"):
            is_own = schema in (None, owner_in_body(bytes(record.body or b"")))
            if (is_own or int(record.name) in ids) and (rest := _erased(record, words)):
                records.filter(pk=record.pk).update(**rest)

    def sweep(self, using: str, *, limit: int) -> int:
        return sweep.sweep(using, limit=limit)

    def serving(self, worker: str, shutdown: ShutdownEvents) -> AbstractContextManager[None]:
        return worker_signals.serving(worker, shutdown)


def _erased(record: Record, words: Words) -> dict[str, Any] | None:
    """Return the columns of an end record without the words, or None if it does not have them."""
    facts, body = json.loads(record.value or "{}"), bytes(record.body or b"")
    if words.are_in_stored(body):
        body = _without(words, body)
    elif not words.are_in_stored(record.value):
        return None
    return {"value": json.dumps(facts | {"description": None}), "body": body}


def _without(words: Words, body: bytes) -> bytes:
    """Return a task's body without the words. The sweep can do without a damaged one."""
    try:
        return json.dumps(words.removed_from(json.loads(body))).encode()
    except ValueError, RecursionError:
        return b""

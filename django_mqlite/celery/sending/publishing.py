"""Store the tasks that Celery publishes."""

import re
import sys
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from django.db import connections
from django.db.models.signals import post_migrate
from kombu.entity import Queue

from ...message import CELERY_RETRY, MessageOptions, new_message
from ...message.opaque import TrustedBody
from ...message.task_properties import FIRST_MESSAGE, first_message_of
from ...models import Message
from ...queue.sending.enqueue import new_messages_of
from ...queue.support.base import require_queue
from ...tenants.schemas import SCHEMA, public_schema
from ...transactions.migrate_runs import migrate_phase
from ...transactions.schema_check import migrating, needs_migration
from ...utils.validation import checked_text
from .. import envelope
from ..exceptions import NotSupported
from ..models import Record
from ..owners import RESULT_SCHEMA, SCHEMA_HEADER, active_owner, owner_in
from ..project import celery_apps, stored_name
from ..runs import TaskRun, current_run, read, write
from ..serializers.outlines import linked_ids
from ..sizes import call_limit
from .by_name import current_call
from .queues import ensure_queue
from .writes import Send, Write

WILDCARDS = {"*": r"\.[^.]+", "#": r"(?:\..*)?"}


def bound_queue(exchange: Any, routing_key: str, app: Any, declared: Iterable[Any] = ()) -> str:
    """Return the one queue to which the exchange routes this key. Raises NotSupported.

    `declared` is what the call declares, such as a queue that the app's settings lack.
    """
    if not (exchange := getattr(exchange, "name", exchange)):
        return routing_key
    bound = partial(_bound_names, exchange, routing_key)
    names = bound(list(app.amqp.queues.values())) or bound(declared)
    if len(names) != 1:
        raise NotSupported(
            f"A task must be routed to exactly one queue, but exchange {exchange!r} routes the key "
            f"{routing_key!r} to {len(names)}. Name a queue instead; broadcasts are not supported."
        )
    return str(names.pop())


def _bound_names(exchange: str, routing_key: str, queues: Iterable[Any]) -> set[str]:
    return {
        queue.name
        for queue in queues
        if isinstance(queue, Queue)
        for binding in (queue, *queue.bindings)
        if binding.exchange and binding.exchange.name == exchange and _matches(binding, routing_key)
    }


def _matches(binding: Any, routing_key: str) -> bool:
    """Return whether the binding has this key. In a topic, `*` is one word and `#` any number."""
    if binding.exchange.type != "topic":
        return bool(binding.exchange.type == "direct" and binding.routing_key == routing_key)
    words = binding.routing_key.split(".")
    pattern = "".join(WILDCARDS.get(word) or re.escape(f".{word}") for word in words)
    return re.fullmatch(pattern, f".{routing_key}") is not None


def publish(published: dict[str, Any], celery_queue: str, app: Any) -> None:
    """Store a task. One that continues the current task is stored with its completion."""
    limit = call_limit(published["headers"])
    contents = envelope.from_published(published, app, limit)
    if (queue := stored_name(checked_text(celery_queue, "queue"))) != celery_queue:
        contents["queue"] = celery_queue
    owner, marks = _owner(headers := contents["headers"])
    if owner:
        contents[SCHEMA] = owner
    options = envelope.options_of(contents, app)
    if marks:
        options["properties"] = {**(options.get("properties") or {}), **marks}
    body = TrustedBody(envelope.encode(contents))
    create = partial(_create_queue, queue, headers["task"], app)
    if (call := current_call.get()) is not None and call.awaits(headers["task"]):
        create()
        call.store(queue, body, options)
        return
    run = current_run.get()
    if run is not None and run.is_in_task and run.is_succeeded_by(headers):
        options = _as_successor(options, run, headers)
        run.successors.append(_prepared(queue, body, options, create, limit))
        return
    if run is not None and not run.is_in_body:
        options["reply_to"] = envelope.NEXT
    store = replace(
        _prepared(queue, body, options, create, limit), is_member=_is_in_group(contents)
    )
    if _awaits_migration():
        _after_migration(store)
    else:
        write(store, app, _rollback_option(contents, app))


def _as_successor(options: MessageOptions, run: TaskRun, headers: dict[str, Any]) -> MessageOptions:
    """Return the options of a replacement, or of a retry, which continues the same call."""
    if (headers.get("retries") or 0) <= (run.request.get("retries") or 0):
        return options | {"reply_to": envelope.NEXT}
    first = {FIRST_MESSAGE: str(first_message_of(run.message))}
    properties = {**(options.get("properties") or {}), **first}
    return options | {"reply_to": CELERY_RETRY, "properties": properties}


def _owner(headers: dict[str, Any]) -> tuple[str | None, dict[str, str]]:
    """Return the schema that a new task's result belongs to, and the properties that say so.

    A retry, a replacement or a link runs in the active schema, but the sender awaits its result.
    """
    if (active := active_owner()) is None:
        return None, {}
    run, call = current_run.get(), current_call.get()
    if run and (sender := run.owner):
        is_successor = run.is_in_task and run.is_succeeded_by(headers)
        if is_successor or (sender != active and str(headers["id"]) in linked_ids(run.request)):
            return sender, {} if sender == active else {RESULT_SCHEMA: sender}
    owner = owner_in(dict(call.properties)) if call and call.awaits(headers["task"]) else active
    if owner == public_schema():
        owner = str(headers.get(SCHEMA_HEADER) or owner)
    return owner, {} if owner == active else {SCHEMA: owner}


def _rollback_option(contents: dict[str, Any], app: Any) -> Any:
    """Return `send_on_rollback` of the call or its task. A chord is sent whole or not at all."""
    task = app._tasks.get(contents["headers"]["task"])  # noqa: SLF001 - `tasks` finalizes the app
    option = contents["properties"].get("send_on_rollback", getattr(task, "send_on_rollback", None))
    return None if option is None or _is_in_chord(contents) else option


def _is_in_group(contents: dict[str, Any]) -> bool:
    links = envelope.embed_of(contents).get("chain") or ()
    ids = (link.get("options", {}).get("group_id") for link in links)
    return bool(contents["headers"].get("group") or any(ids))


def _is_in_chord(contents: dict[str, Any]) -> bool:
    embed = envelope.embed_of(contents)
    return any(
        part.get("chord") for part in [embed, *(s["options"] for s in embed.get("chain") or ())]
    )


def _create_queue(queue: str, task: str, app: Any) -> None:
    if app.conf.task_create_missing_queues:
        ensure_queue(queue, is_served=any(task in own.tasks for own in celery_apps()))
    else:
        require_queue(connections[Message.objects.database], queue)


def _awaits_migration() -> bool:
    """Return whether `migrate` is running, and has yet to create the tables.

    An error in an app's ready() or in an early migration would keep it from ever creating them.
    """
    if migrate_phase() == "post_migrate":
        return False  # no further signal may follow, and the task would be lost
    connection = connections[Message.objects.database]
    if connection not in migrating and sys.argv[1:2] != ["migrate"]:
        return False
    tables = connection.introspection.table_names()
    if connection in migrating:
        return Message._meta.db_table not in tables
    return Record._meta.db_table not in tables or needs_migration(connection)


def _after_migration(store: Write) -> None:
    def receive(**_: Any) -> None:
        post_migrate.disconnect(receive)
        store()

    post_migrate.connect(receive, weak=False)


def _prepared(
    queue: str, body: bytes, options: MessageOptions, create_queue: Write, limit: int
) -> Send:
    """Validate the message and run the middleware now; return the function that stores it."""
    run = current_run.get()
    checked = new_message(queue, body, max_body_bytes=limit, **options)
    (new,) = new_messages_of(queue, [checked], {}, middleware=True)
    if new.reply_to and run and queue != run.message.queue:
        read(create_queue)  # while the task can still fail
    return Send(new, create_queue)

"""Celery's broker `mqlite://`: a Kombu transport that publishes in the caller's transaction."""

import re
from functools import partial
from typing import Any, NoReturn

from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from kombu.transport import base

from ..handlers.middleware import without_middleware
from ..message import CELERY_RETRY, MessageOptions
from ..models import Message
from ..types import NewMessage
from ..utils.validation import checked_name
from ..verbs.sending.enqueue import new_messages_of
from ..verbs.support.base import require_queue
from . import envelope
from .control import apply_mark, run_command
from .exceptions import NotSupported
from .project import celery_app, is_broker_of
from .runs import current_run, read, write
from .sending import current_call

POOL_SIZE = 1_000
"""Kombu's producers. With Celery's ten, threads that wait for SQLite's write lock would take them
all, and the thread that holds the lock could not send its next task."""

WILDCARDS = {"*": r"\.[^.]+", "#": r"(?:\..*)?"}


class Channel(base.StdChannel):
    """The operations that a producer uses. Declarations do nothing: `migrate` creates queues."""

    def __init__(self, connection: "Transport") -> None:
        self.connection = connection

    def prepare_message(self, *parts: Any) -> dict[str, Any]:
        names = ("body", "priority", "content_type", "content_encoding", "headers", "properties")
        return dict(zip(names, parts, strict=True))

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: Any) -> None:
        app = celery_app()
        try:
            if exchange.endswith(".pidbox"):
                run_command(message)
            elif exchange != app.conf.event_exchange:
                publish(message, _bound_queue(exchange, routing_key, app), app)
            elif routing_key != "task.sent":  # its task is stored, and a check reports the setting
                raise NotSupported("Celery's events are not supported: use signals instead.")
        except SynchronousOnlyOperation as error:
            raise SynchronousOnlyOperation(
                "Celery writes to the database, so it cannot be called in an event loop. Use "
                "sync_to_async(), for example: await sync_to_async(task.delay)(*args)"
            ) from error

    def queue_declare(self, queue: str, *, passive: bool = False, **_: Any) -> tuple[str, int, int]:
        if passive:
            raise NotSupported("Use Queue.objects.stats() to count the messages of a queue.")
        return queue, 0, 0

    def queue_purge(self, *_: Any, **__: Any) -> NoReturn:
        raise NotSupported("Use `manage.py mqlite empty` to delete the messages of a queue.")

    def _consume(self, *_: Any, **__: Any) -> NoReturn:
        raise NotSupported("Celery cannot consume from mqlite://: run `manage.py runworker`.")

    def _do_nothing(self, *_: Any, **__: Any) -> None:
        pass

    basic_consume = basic_get = basic_qos = _consume
    exchange_declare = queue_bind = close = _do_nothing


class Transport(base.Transport):
    """A transport without a connection of its own: each thread uses Django's."""

    driver_type = driver_name = "mqlite"
    connection_errors = channel_errors = ()  # type: ignore[assignment]

    def establish_connection(self) -> "Transport":
        app = celery_app()
        for pool in (app.pool, app.producer_pool) if is_broker_of(app) else ():
            if pool.limit and pool.limit < POOL_SIZE:
                pool.resize(POOL_SIZE)
        return self

    def close_connection(self, connection: Any) -> None:
        pass

    def create_channel(self, connection: Any) -> Channel:
        return Channel(self)


def _bound_queue(exchange: str, routing_key: str, app: Any) -> str:
    """Return the one queue to which the exchange routes this key. Raises NotSupported."""
    if not exchange:
        return checked_name(routing_key)
    names = {
        queue.name
        for queue in list(app.amqp.queues.values())
        for binding in (queue, *queue.bindings)
        if binding.exchange and binding.exchange.name == exchange and _matches(binding, routing_key)
    }
    if len(names) != 1:
        raise NotSupported(
            f"A task must be routed to exactly one queue, but exchange {exchange!r} routes the key "
            f"{routing_key!r} to {len(names)}. Name a queue instead; broadcasts are not supported."
        )
    return checked_name(names.pop())


def _matches(binding: Any, routing_key: str) -> bool:
    """Return whether the binding has this key. In a topic, `*` is one word and `#` any number."""
    if binding.exchange.type != "topic":
        return bool(binding.exchange.type == "direct" and binding.routing_key == routing_key)
    words = binding.routing_key.split(".")
    pattern = "".join(WILDCARDS.get(word) or re.escape(f".{word}") for word in words)
    return re.fullmatch(pattern, f".{routing_key}") is not None


def publish(published: dict[str, Any], queue: str, app: Any) -> None:
    """Store a task. One that continues the current task is stored with its completion."""
    contents = envelope.from_published(published)
    options, headers = envelope.options_of(contents, app), contents["headers"]
    if (call := current_call.get()) is not None and call.awaits(headers["task"]):
        call.store(queue, envelope.encode(contents), options)
        return
    run = current_run.get()
    if run is not None and run.is_in_task and _succeeds(headers, run.request):
        is_retry = (headers.get("retries") or 0) > (run.request.get("retries") or 0)
        options["reply_to"] = CELERY_RETRY if is_retry else envelope.NEXT
        run.successors.append(_prepared(queue, contents, options))
        return
    if run is not None and not run.is_in_body:
        options["reply_to"] = envelope.NEXT
    write(_prepared(queue, contents, options))


def _succeeds(headers: dict[str, Any], request: dict[str, Any]) -> bool:
    """Return whether retry() or replace() has published the task."""
    nesting = "replaced_task_nesting"
    is_replacement = (headers.get(nesting) or 0) > (request.get(nesting) or 0)
    return is_replacement or str(headers["id"]) == request["id"]


def _prepared(queue: str, contents: dict[str, Any], options: MessageOptions) -> partial[Message]:
    """Validate the message and run the middleware now; return the function that stores it."""
    (new,) = new_messages_of(queue, [envelope.encode(contents)], options, middleware=True)
    if new.reply_to and (run := current_run.get()) and queue != run.message.queue:
        read(partial(require_queue, connections[run.using], queue))  # while the task can still fail
    return partial(_store, new)


def _store(new: NewMessage) -> Message:
    messages = without_middleware(Message.objects)
    return messages.enqueue(new.queue, apply_mark(messages.database, new))

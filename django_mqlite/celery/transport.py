"""Celery's broker `mqlite://`: a Kombu transport that publishes in the caller's transaction."""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial, wraps
from inspect import currentframe
from threading import local
from typing import Any, NoReturn

from amqp.protocol import queue_declare_ok_t
from celery import Celery
from kombu.message import Message as KombuMessage
from kombu.messaging import Producer
from kombu.transport import base
from kombu.utils.json import dumps

from .callers import from_anywhere
from .envelope import UNENCODED
from .exceptions import NotSupported
from .project import celery_app, is_broker_of
from .sending.publishing import bound_queue, publish
from .sending.refusals import logging_refusal
from .serializers.policy import is_json
from .sizes import check_call

POOL_SIZE = 1_000
"""Kombu's producers. With Celery's ten, threads that wait for SQLite's write lock would take them
all, and the thread that holds the lock could not send its next task."""


MAILBOX = ".pidbox"
"""The end of the names of the exchanges and queues for Celery's remote control."""

_unread = local()
"""The `replies` to the thread's last command, which Celery reads on another connection."""


class Reply(KombuMessage):
    """A reply that this process has written as JSON, which the project need not accept."""

    def decode(self) -> Any:
        self.accept = {str(self.content_type)}
        return super().decode()


class Channel(base.StdChannel):
    """The operations that producers and monitors use. Declarations create nothing."""

    def __init__(self, connection: Transport) -> None:
        self.connection = connection

    def prepare_message(self, *parts: Any) -> dict[str, Any]:
        names = ("body", "priority", "content_type", "content_encoding", "headers", "properties")
        return dict(zip(names, parts, strict=True))

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: Any) -> None:
        app = _sending_app()
        if exchange.endswith(MAILBOX):
            from .monitoring.commands import run_command  # noqa: PLC0415 - it imports both workers

            reply = partial(Reply, content_type=message["content_type"], channel=self)
            _unread.replies = deque(reply(dumps(body)) for body in run_command(message))
        elif not exchange or exchange != app.conf.event_exchange:  # nobody can receive events
            from_anywhere(publish)(message, bound_queue(exchange, routing_key, app), app)

    @property
    def client(self) -> Any:
        """The reads that applications make with the client of Kombu's Redis transport."""
        from .monitoring.backlog import Backlog  # noqa: PLC0415 - it imports the worker

        return Backlog()

    def conn_or_acquire(self) -> AbstractContextManager[Any]:
        return nullcontext(self.client)

    def _size(self, queue: str) -> int:
        return int(self.client.llen(queue))

    def queue_declare(self, queue: str, *_: Any, **__: Any) -> Any:
        """Return the length of the queue."""
        return queue_declare_ok_t(queue, 0 if queue.endswith(MAILBOX) else self._size(queue), 0)

    def queue_purge(self, queue: str, **_: Any) -> int:
        return int(self.client.purge(queue))

    def basic_consume(self, queue: str, *, callback: Callable[[Any], None], **_: Any) -> None:
        if not queue.endswith(MAILBOX) or ".reply." not in queue:
            self._consume()
        self.connection.on_reply = callback

    def _consume(self, *_: Any, **__: Any) -> NoReturn:
        raise NotSupported(
            "Kombu cannot consume messages or events from mqlite://. To run tasks, start `celery "
            "worker` or `manage.py runworker`."
        )

    def queue_delete(self, *_: Any, **__: Any) -> NoReturn:
        raise NotSupported("Use Queue.objects.delete_queue() to delete a queue.")

    def _do_nothing(self, *_: Any, **__: Any) -> None:
        pass

    basic_get = basic_qos = _consume
    basic_cancel = exchange_declare = queue_bind = close = _do_nothing


def _wrap_producer() -> None:
    """Keep Kombu's producer from declaring the queue of each task, and from preparing to retry.

    Neither has an effect on mqlite://, and the declaration copies the queue several times.
    This is also the last chance to measure and outline a call before Kombu serializes it.
    """
    producer_publish = Producer.publish

    @wraps(producer_publish)
    def publish_once(producer: Any, body: Any, *args: Any, **options: Any) -> Any:
        if not isinstance(getattr(producer.connection, "transport", None), Transport):
            return producer_publish(producer, body, *args, **options)
        headers, exchange = options.get("headers") or {}, options.get("exchange")
        subject = f"task {headers.get('task')} (id={headers.get('id')})"
        with logging_refusal(subject) if "task" in headers else nullcontext():
            if "task" in headers and exchange and (declared := options.get("declare")):
                key = options.get("routing_key") or ""
                queue = bound_queue(exchange, key, _sending_app(), declared)
                options.update(exchange="", routing_key=queue)
            options.update(_serializer_options(producer, body, options), declare=None, retry=False)
            check_call(None if options[UNENCODED] else body, headers)
            return producer_publish(producer, body, *args, **options)

    Producer.publish = publish_once  # type: ignore[method-assign, assignment]


def _serializer_options(producer: Any, body: Any, options: dict[str, Any]) -> dict[str, Any]:
    """Pass on the body of an opaque call for its outline. Remote control always uses JSON."""
    serializer = options.get("serializer") or producer.serializer or "json"
    if is_json(serializer) or options.get("content_type"):
        return {UNENCODED: None}
    if str(options.get("exchange")).endswith(MAILBOX):
        return {UNENCODED: None, "serializer": "json"}
    return {UNENCODED: (serializer, body)}


def _sending_app() -> Any:
    """Return the app whose send_task() is running.

    Only the stack has it: Celery passes no app to Kombu or to a signal, and apps share their
    connections and producers. A wrapper of send_task() would miss the call that loads this module.
    """
    frame = currentframe()
    while frame := frame and frame.f_back:  # walk_stack() would calculate each line number
        if frame.f_code.co_name == "send_task" and isinstance(frame.f_locals.get("self"), Celery):
            return frame.f_locals["self"]
    return celery_app()


class Transport(base.Transport):
    """A transport without a connection of its own: each thread uses Django's."""

    driver_type = driver_name = "mqlite"
    connection_errors = channel_errors = ()  # type: ignore[assignment]
    # With "fanout", beat's remote control would try to consume every five seconds, forever.
    implements = base.Transport.implements.extend(exchange_type=frozenset({"direct", "topic"}))
    on_reply: Callable[[Any], None]

    def drain_events(self, connection: Any, **_: Any) -> None:
        """Deliver the next reply. All of them are known, so there is nothing to wait for."""
        if not getattr(_unread, "replies", None):
            raise TimeoutError
        self.on_reply(_unread.replies.popleft())

    def establish_connection(self) -> Transport:
        app = _sending_app()
        for pool in (app.pool, app.producer_pool) if is_broker_of(app) else ():
            if pool.limit and pool.limit < POOL_SIZE:
                pool.resize(POOL_SIZE)
        return self

    def close_connection(self, connection: Any) -> None:
        pass

    def create_channel(self, connection: Any) -> Channel:
        return Channel(self)


# Not in the app's ready(): a probe skips that, and an earlier app's ready() may send a task.
_wrap_producer()

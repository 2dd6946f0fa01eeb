"""Send a task on behalf of a schedule, the admin or an HTTP client, which need its message."""

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

from celery.beat import BeatLazyFunc

from ...handlers.known_tasks import CallSkipped, Enqueue
from ...handlers.middleware import without_middleware
from ...message import MessageOptions
from ...models import Message
from ...queue.sending.enqueue import new_messages_of
from ..exceptions import NotSupported

DUPLICATE_ERRORS = ("AlreadyQueued", "DuplicateTaskError")
"""The errors with which celery-once and celery-singleton can skip a call."""


class NotSent(CallSkipped, NotSupported):
    """The task's apply_async() has not published it."""


@dataclass(slots=True)
class OutgoingCall:
    """A call that is being sent. The transport passes it what Celery publishes."""

    name: str
    using: str
    properties: Mapping[str, str]
    message: Message | None = None

    def awaits(self, name: str) -> bool:
        """Return whether a published task is this call. A signal's receiver may send others."""
        return self.message is None and name == self.name

    def store(self, queue: str, body: bytes, options: MessageOptions) -> None:
        """Store the message with the call's properties, and without middleware."""
        options["properties"] = {**(options.get("properties") or {}), **self.properties}
        (new,) = new_messages_of(queue, [body], options)
        messages = without_middleware(Message.objects.db_manager(self.using))
        self.message = messages.enqueue(queue, new)


current_call: ContextVar[OutgoingCall | None] = ContextVar("mqlite_celery_call", default=None)


def sender_of(
    app: Any, name: str, args: Sequence[Any], kwargs: Mapping[str, Any], options: Mapping[str, Any]
) -> Enqueue:
    """Return a function that sends the task with these options of apply_async() each time.

    As with Celery's beat, the task need not be registered, and an argument may be a BeatLazyFunc.
    """

    def send(using: str, properties: Mapping[str, str], key_suffix: str = "") -> Message:
        task, call = app.tasks.get(name), OutgoingCall(name, using, properties)
        is_sent_by_task = task is not None and not app.conf.task_always_eager
        apply = task.apply_async if is_sent_by_task else partial(app.send_task, name)
        values = [_value(value) for value in args], {k: _value(v) for k, v in kwargs.items()}
        token = current_call.set(call)
        try:
            apply(*values, **options)
        except Exception as error:
            if type(error).__name__ not in DUPLICATE_ERRORS:
                raise
        finally:
            current_call.reset(token)
        if call.message is None:
            raise NotSent(f"The apply_async() of task {name!r} has not sent it to mqlite://.")
        return call.message

    return send


def _value(argument: Any) -> Any:
    return argument() if isinstance(argument, BeatLazyFunc) else argument

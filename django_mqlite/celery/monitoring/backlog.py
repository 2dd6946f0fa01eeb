"""The tasks that Redis would keep in the list of a queue."""

import json
from collections.abc import Collection
from contextlib import suppress
from typing import Any, NoReturn

from django.db import connections
from django.db.models import Q

from ...message import CELERY
from ...message.opaque import OPAQUE
from ...message.task_properties import CELERY_OWN
from ...models import Message
from ...types import State
from .. import envelope
from ..callers import as_broker
from ..models import Record
from ..project import stored_name
from ..runs import read
from ..serializers.values import wrap
from .nodes import live_nodes, queues_of


def tasks(manager: Any = Message.objects) -> Any:
    """Return the messages that call a Celery task, in the order in which they would start."""
    messages = manager.using(Message.objects.database).filter(content_type=CELERY)
    return messages.exclude(reply_to__in=CELERY_OWN).order_by("-priority", "pk")


def waiting_in(queues: Collection[str]) -> Q:
    """Select the tasks that are due, including those that a rate limit has postponed."""
    postponed = Q(queue__in=queues, state=State.SCHEDULED, errors__isnull=False)
    return Q(queue__in=queues, state=State.ACTIVE) | postponed


def delayed_in(queues: Collection[str]) -> Q:
    """Select the tasks whose `eta` is in the future."""
    return Q(queue__in=queues, state=State.SCHEDULED, errors__isnull=True)


def _has_tables() -> bool:
    return (
        Record._meta.db_table in connections[Message.objects.database].introspection.table_names()
    )


def _waiting(queue: str, manager: Any = Message.objects) -> Any:
    """Return the waiting tasks. As on Redis, a delayed one belongs to a worker if there is any."""
    name = stored_name(queue)
    if not _has_tables():
        return tasks().none()  # a system check may count before the first `migrate`
    is_served = any(name in queues_of(node) for node in live_nodes().values())
    waiting = waiting_in([name])
    return tasks(manager).filter(waiting if is_served else waiting | delayed_in([name]))


class Backlog:
    """Redis's commands for reading a list. The last item is the next task."""

    def ping(self) -> bool:
        read(_has_tables)
        return True

    def llen(self, name: str) -> int:
        """Count the tasks of all tenants, because they share the queue."""
        return int(read(lambda: _waiting(name, Message.unscoped).count()))

    def lindex(self, name: str, index: int) -> bytes | None:
        return next(iter(self.lrange(name, index, index)), None)

    def lrange(self, name: str, start: int, end: int) -> list[bytes]:
        def items() -> list[bytes]:
            waiting = _waiting(name)
            if start < 0 and end < 0:  # needs no count, which could be outdated
                rows = list(waiting[-end - 1 : -start])[::-1]
            else:
                indexes = range(waiting.count())[start : end + 1 or None]
                rows = waiting.reverse()[indexes.start : indexes.stop]
            return [_as_in_redis(message, name) for message in rows]

        return read(items)

    @as_broker
    def purge(self, name: str) -> int:
        """Delete the tasks that are waiting now; return their number."""
        return int(_waiting(name).delete()[0])

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"mqlite:// is not Redis: its client has llen, lindex, lrange and ping, but no {name}."
        )


def _as_in_redis(message: Message, queue: str) -> bytes:
    headers, properties = {"id": message.correlation_id, "task": message.subject}, {}
    body = wrap(envelope.JSON, "utf-8", "[[], {}, {}]")
    with suppress(ValueError, TypeError, KeyError):  # a body that is not an envelope
        stored = json.loads(bytes(message.body))
        call = [stored[part] for part in ("args", "kwargs", "embed")]
        headers, properties = stored["headers"], dict(stored["properties"])
        body |= stored.get(OPAQUE) or wrap(stored["content_type"], "utf-8", json.dumps(call))
    delivery = {"delivery_info": {"exchange": "", "routing_key": queue}, "body_encoding": "base64"}
    item = {
        "body": body["data"],
        "content-encoding": body["content_encoding"],
        "content-type": body["content_type"],
        "headers": headers,
        "properties": {**properties, **delivery, "delivery_tag": str(message.pk)},
    }
    return json.dumps(item).encode()

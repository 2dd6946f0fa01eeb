"""The pauses that tasks have requested, which inline delivery passes as it does a backoff."""

from django.db import connections
from django.db.models import Q, QuerySet

from ... import timing
from ...columns import Stored
from ...limits.pauses import Pause, scope_of
from ...models import Message, Queue
from ...queue.limits.pauses import resume
from ...store import for_connection
from ...types import State


def requested_pauses(messages: QuerySet[Message]) -> list[Pause]:
    """Return the pauses that hold any of the due messages, unless an operator's holds it too."""
    using, now, requested = messages.db, timing.now_ms(), list[Pause]()
    rules = for_connection(connections[using]).key_rules
    due = messages.filter(state=State.ACTIVE, blocked=False).order_by()
    queues = Queue.objects.using(using).exclude(next_resume_at=None)
    for queue in queues.values_list("name", flat=True):
        names = due.filter(queue=queue).values_list(Stored("limit_key"), Stored("group_id"))
        for key, group in names.distinct():
            stored = rules.pauses_of(queue, {"", scope_of(key=key), scope_of(group=group)}, now=now)
            pauses = [pause for own in stored.values() for pause in own if pause.holds_at(now)]
            if all(pause.requested_by is not None for pause in pauses):
                requested += pauses
    return requested


def requested_pauses_of(message: Message) -> list[Pause]:
    """Return the same for one message, or for the one that it follows in its ordering group."""
    own = Q(pk=message.pk) if message.line is None else Q(queue=message.queue, line=message.line)
    return requested_pauses(Message.unscoped.using(message._state.db).filter(own))


def end_requested_pauses(message: Message) -> bool:
    """Resume the scopes that only tasks have paused for the message; return False if none."""
    using, pauses = str(message._state.db), requested_pauses_of(message)
    return sum(resume(using, message.queue, key=pause.key) for pause in pauses) > 0

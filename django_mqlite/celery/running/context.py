"""The context of a task, such as its tenant and its trace, for the messages that finish its work.

Packages restore a context from a task's headers when it starts. A join or a report therefore
appears to them as a run of `celery.chord_unlock`, the task with which Celery ends a chord on most
result backends. Under the name of the original task, it would look like a second run.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from celery import signals, states
from celery._state import pop_current_task, push_current_task
from celery.app.task import Context

from ...message.task_properties import FIRST_MESSAGE, ORIGIN
from ...models import Message
from ...utils.foreign_code import run_guarded
from .. import envelope
from ..runs import TaskRun

OF_ONE_CALL = (
    FIRST_MESSAGE,
    ORIGIN,
    envelope.TASK_LIMITS,
    "schedule",
    "schedule_suffix",
    "scheduled_for",
    "timeout_ms",
)


def inherited_properties(message: Message, **more: str) -> str | None:
    """Return, as JSON, the properties that middleware and tracing have added to the message."""
    stored = message.properties if isinstance(message.properties, dict) else {}
    properties = {name: value for name, value in stored.items() if name not in OF_ONE_CALL} | more
    return json.dumps(properties) if properties else None


@contextmanager
def context_of(run: TaskRun, app: Any, *, id: str, parent_id: str) -> Iterator[None]:
    """Restore the context in the run's headers. Tasks that are sent get `parent_id` as parent."""
    task = app.tasks["celery.chord_unlock"]
    kept = [
        *envelope.custom_headers(bytes(run.message.body)),
        "root_id",
        "delivery_info",
        "hostname",
    ]
    request = Context({name: run.request.get(name) for name in kept}, called_directly=False)
    request.update(id=id, task=task.name, args=[], kwargs={})
    call = {"task_id": id, "task": task, "args": [], "kwargs": {}}
    with ExitStack() as stack:
        # Sentry wraps Celery's tracer instead of receiving signals.
        if hasattr(sentry := sys.modules.get("sentry_sdk"), "isolation_scope") and sentry:
            stack.enter_context(sentry.isolation_scope())
            sentry.continue_trace(request.headers or {})
        push_current_task(task)
        stack.callback(pop_current_task)
        task.request_stack.push(request)
        stack.callback(task.request_stack.pop)
        signals.task_prerun.send(task, **call)
        run_guarded(partial(task.before_start, id, [], {}))
        request.id = parent_id
        try:
            yield
        finally:
            request.id = id
            run_guarded(partial(task.after_return, states.SUCCESS, None, id, [], {}, None))
            signals.task_postrun.send(task, retval=None, state=states.SUCCESS, **call)

"""The chords of the result backend.

Each member stores its outcome with its completion. The last one also enqueues the *join*, a message
that calls the chord's body or its errbacks.
"""

from functools import partial
from typing import TYPE_CHECKING, Any

from celery import signature, states
from celery._state import pop_current_task, push_current_task
from celery.app.task import Context
from celery.exceptions import ChordError
from celery.result import GroupResult, allow_join_result, result_from_tuple
from celery.utils.functional import _regen
from django.db import Error, connections

from .. import timing
from ..handlers.middleware import without_middleware
from ..message import CELERY
from ..models import Message
from ..transactions import write_transaction
from ..types import NewMessage
from ..utils.foreign_code import get_logger
from . import envelope, store
from .runs import Run, current_run, execute, write

if TYPE_CHECKING:
    from .backend import ResultBackend

logger = get_logger("django_mqlite.worker")

UNSENT_CHORD_MS = 30 * 86_400_000
"""The time after which a chord is deleted whose header was never sent completely."""

LAST = 2**62
"""The position of a member that has none."""


def apply_chord(backend: "ResultBackend", header_result_args: Any, body: Any, **_: Any) -> None:
    """Begin a chord. A frozen chord that is applied again has the same id."""
    group_id, results = header_result_args[:2]
    nested = None
    # A generator is consumed only as its tasks are sent.
    if not isinstance(results, _regen) and any(isinstance(r, GroupResult) for r in results):
        nested = backend.as_text(backend.app.GroupResult(*header_result_args).as_tuple())
    values = {"name": str(group_id), "value": nested, "expires_at": _unsent_until()}
    write(partial(execute, store.OPEN_CHORD, store.DELETE, kind="part", **values))


def set_chord_size(backend: "ResultBackend", group_id: str, chord_size: int) -> None:
    """Store the number of members. Celery does this before it sends the last one."""
    write(partial(execute, store.SIZE_CHORD, name=str(group_id), total=chord_size))


def add_to_chord(backend: "ResultBackend", group_id: str, result: Any) -> None:
    """Wait for one more member."""
    write(partial(execute, store.COUNT, name=str(group_id), count=-1, expires_at=_unsent_until()))


def on_chord_part_return(
    backend: "ResultBackend", request: Any, state: str, result: Any, **_: Any
) -> None:
    """Count a member. One that ends again, after a redrive, only replaces its failure."""
    if not (request.group and request.id):
        return
    part = {
        "name": str(request.group),
        "member": str(request.id),
        "number": LAST if request.group_index is None else request.group_index,
        "state": state,
        "value": backend.as_text([backend.encode_result(result, state)]),
    }
    write(partial(_count, part, request, backend.app))


def _unsent_until() -> int:
    return timing.now_ms() + UNSENT_CHORD_MS


def _count(part: dict[str, Any], request: Any, app: Any) -> None:
    with write_transaction(Message.objects.database) as (connection, _):
        if not store.ADD_PART.run(connection, **part):
            store.REPLACE_PART.run(connection, **part)
        elif store.COUNT.value(connection, name=part["name"], count=1, expires_at=_unsent_until()):
            queue = (request.delivery_info or {}).get("routing_key") or _queue_of_run(app)
            enqueue_own(queue, envelope.of_join(request), envelope.JOIN)


def _queue_of_run(app: Any) -> str:
    run = current_run.get()
    return str(app.conf.task_default_queue) if run is None else run.message.queue


def enqueue_own(queue: str, body: bytes, role: str, properties: str | None = None) -> None:
    """Enqueue a join or a report. Its contents have passed the size limit before."""
    subject = role.replace(":", ".")
    new = NewMessage(queue, body, CELERY, reply_to=role, subject=subject, properties=properties)
    without_middleware(Message.objects).enqueue(queue, new)


def join(run: Run, app: Any) -> None:
    """Send the body of a chord whose members have all ended, or fail it."""
    request, backend = run.request, app.backend
    body, name = signature(request["chain"][0], app=app), request["group"]
    run.is_collecting = True
    # Celery derives the body's parent, root and priority from the task that is running.
    member = app.tasks.get(request["task"]) or app.tasks["celery.accumulate"]
    push_current_task(member)
    member.request_stack.push(Context(request, id=request["parent_id"], called_directly=False))
    try:
        _call_body(body, name, backend, run)
    finally:
        member.request_stack.pop()
        pop_current_task()
    for kind in ("chord", "part"):
        write(partial(execute, store.DELETE, kind=kind, name=name))


def _call_body(body: Any, name: str, backend: "ResultBackend", run: Run) -> None:
    connection = connections[run.using]
    parts = store.PARTS.all(connection, name=name)
    nested = store.GET.text(connection, kind="chord", name=name, now=0)
    try:
        try:
            body.delay(_results(parts, nested, backend))
        except (ChordError, Error):
            raise
        except Exception as error:
            raise ChordError(f"Callback error: {error!r}") from error
    except ChordError as error:
        logger.warning("chord %r has failed with %s", name, type(error.__cause__).__name__)
        run.writes.clear()
        backend.chord_error_from_stack(body, error)


def _results(parts: list[tuple[Any, ...]], nested: str | None, backend: "ResultBackend") -> Any:
    results = []
    for member, state, value in parts:
        (result,) = backend.decode(value)
        if state in states.PROPAGATE_STATES:
            error = backend.exception_to_python(result)
            raise ChordError(f"Dependency {member} raised {error!r}") from error
        results.append(result)
    if nested is None:
        return results
    with allow_join_result():
        header = result_from_tuple(backend.decode(nested), backend.app)
        return header.join_native(timeout=backend.app.conf.result_chord_join_timeout)

"""The chords of the result backend.

Each member stores its outcome with its completion. The last one also enqueues the *join*, a message
that calls the chord's body or its errbacks.
"""

from collections.abc import Iterator
from typing import Any

from celery import signature, states
from celery.app.task import Context
from celery.backends.base import BaseBackend
from celery.exceptions import ChordError
from celery.result import GroupResult
from celery.utils.functional import _regen, maybe_list
from django.db import Error

from ...exceptions import MessageTooLarge, Reject
from ...message import CELERY
from ...types import NewMessage
from ...utils.foreign_code import get_logger
from ...verbs.sending.enqueue import new_messages_of
from .. import envelope
from ..project import stored_name
from ..running.context import context_of, inherited_properties
from ..runs import TaskRun, current_run, read, records, write, write_records
from ..sending.writes import CountMember
from ..store import ChordPart

logger = get_logger("django_mqlite.worker")

UNSENT_CHORD_MS = 30 * 86_400_000
"""The time after which a chord is deleted whose header was never sent completely."""

LAST = 2**62
"""The position of a member that has none."""

OWN_PRIORITY = 1_000
"""Above that of any task, so that a join or a report does not wait behind a backlog."""

CANVASES = ("chain", "group", "chord")


def apply_chord(backend: BaseBackend, header_result_args: Any, body: Any, **_: Any) -> None:
    """Begin a chord. A frozen chord that is applied again has the same id."""
    group_id, results = header_result_args[:2]
    nested = size = None
    # A generator is consumed only as its tasks are sent.
    if not isinstance(results, _regen) and any(isinstance(r, GroupResult) for r in results):
        nested, size = envelope.as_text(backend, _ids(results)), _size(results)
    write_records(
        lambda rows: rows.open_chord(str(group_id), nested, UNSENT_CHORD_MS, size), backend.app
    )


def _ids(results: Any) -> list[Any]:
    return [_ids(r.results) if isinstance(r, GroupResult) else str(r.id) for r in results]


def _size(results: Any) -> int:
    return sum(_size(r.results) if isinstance(r, GroupResult) else 1 for r in results)


def set_chord_size(backend: BaseBackend, group_id: str, chord_size: int) -> None:
    """Store the number of members. Celery does this before it sends the last one."""
    write_records(lambda rows: rows.size_chord(str(group_id), chord_size), backend.app)


def add_to_chord(backend: BaseBackend, group_id: str, result: Any) -> None:
    """Wait for one more member."""
    write_records(lambda rows: rows.count_members(str(group_id), -1), backend.app)


def on_chord_part_return(
    backend: BaseBackend, request: Any, state: str, result: Any, called: Any = (), **_: Any
) -> None:
    """Count a member. One that ends again, after a redrive, only replaces its failure.

    `called` are the errbacks that an inner chord has called. Celery copies them from the outer one.
    """
    if not (request.group and request.id) or getattr(request, "subtask_type", None) in CANVASES:
        return
    part = ChordPart(
        name=str(request.group),
        member=str(request.id),
        number=LAST if request.group_index is None else request.group_index,
        state=state,
        value=envelope.as_text(backend, [backend.encode_result(result, state), called]),
        join=_join_of(request, current_run.get(), backend.app),
    )
    write(CountMember(part))


def fail_unsent(
    backend: BaseBackend, signatures: Any, error: BaseException, state: str, called: Any = ()
) -> None:
    """Fail the tasks of signatures that will never be sent, and count them in their chords.

    Celery misses the tasks in a nested canvas, so a chord around that would wait forever.
    """
    for task in _tasks_in(signatures):
        options = task["options"]
        request = Context(options, id=options.get("task_id"), group=options.get("group_id"))
        if request.id:
            backend.store_result(request.id, error, state)
        if request.chord:
            on_chord_part_return(backend, request, state, error, called)


def _tasks_in(signatures: Any) -> Iterator[Any]:
    for item in signatures or ():
        if (kind := item.get("subtask_type")) not in CANVASES:
            yield item
        elif kind != "chord":
            yield from _tasks_in(item["kwargs"]["tasks"])
        elif item["kwargs"]["body"]:
            yield from _tasks_in([item["kwargs"]["body"]])
        yield from _tasks_in(item["options"].get("chain"))


def _join_of(request: Any, run: TaskRun | None, app: Any) -> NewMessage:
    headers = envelope.custom_headers(bytes(run.message.body)) if run else request.headers
    body = envelope.of_join(request, headers or {}, app)
    properties = inherited_properties(run.message) if run else None
    queue = (request.delivery_info or {}).get("routing_key")
    queue = stored_name(queue or (run.message.queue if run else app.conf.task_default_queue))
    return own_message(queue, body, envelope.JOIN, properties, id=f"{request.group}:join")


def own_message(
    queue: str, body: bytes, reply_to: str, properties: str | None = None, id: str | None = None
) -> NewMessage:
    """Return a join or a report. Its contents have passed the size limit before."""
    subject = reply_to.replace(":", ".")
    new = NewMessage(
        queue,
        body,
        CELERY,
        reply_to=reply_to,
        subject=subject,
        properties=properties,
        correlation_id=id,
        priority=OWN_PRIORITY,
    )
    return new_messages_of(queue, [new], {})[0]


def join(run: TaskRun, app: Any) -> None:
    """Send the body of a chord whose members have all ended, or fail it."""
    request, backend = run.request, app.backend
    body, name = signature(request["chain"][0], app=app), request["group"]
    if (chord := read(lambda: records().full_chord(name))) is None:
        return  # a frozen chord was applied again, and its new members will enqueue another join
    run.is_collecting = True
    with context_of(run, app, id=request["id"], parent_id=request["parent_id"]):
        _call_body(body, *chord, backend, run)
    write_records(lambda rows: rows.delete("chord", name))


def _call_body(
    body: Any, parts: list[tuple[Any, ...]], nested: str | None, backend: BaseBackend, run: TaskRun
) -> None:
    try:
        try:
            body.delay(_results(parts, nested, backend))
        except (ChordError, Error):
            raise
        except MessageTooLarge as error:  # the dead letter keeps the results for a redrive
            raise Reject("MessageTooLarge", str(error)) from error
        except Exception as error:
            raise ChordError(f"Callback error: {error!r}") from error
    except ChordError as error:
        cause = type(error.__cause__).__name__
        logger.warning("chord %r has failed with %s", run.request["group"], cause)
        run.writes.clear()
        errbacks = maybe_list(body.options.get("link_error")) or []
        called = [errback for *_, value in parts for errback in backend.decode(value)[1]]
        fail_unsent(backend, [body], error, states.FAILURE, errbacks)
        body.options["link_error"] = [errback for errback in errbacks if errback not in called]
        backend.chord_error_from_stack(body, error)


def _results(parts: list[tuple[Any, ...]], nested: str | None, backend: BaseBackend) -> Any:
    """Return the members' results in the header's shape. Raises ChordError if one has failed."""
    results = {}
    for member, state, value in parts:
        results[member], _ = backend.decode(value)
        if state in states.PROPAGATE_STATES:
            error = backend.exception_to_python(results[member])
            raise ChordError(f"Dependency {member} raised {error!r}") from error

    def in_shape(ids: Any) -> Any:
        return results[ids] if isinstance(ids, str) else list(map(in_shape, ids))

    return in_shape(backend.decode(nested) if nested else results)

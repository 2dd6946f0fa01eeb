"""Chords: the tasks of a *header* run in parallel, and a *body* then receives their results.

Each *member* of the header stores its outcome, a *part*, in the transaction that completes it. The
last member also enqueues the *join*, a message that sends the body or calls its errbacks.
"""

import json
import pickle
from collections.abc import Iterator
from contextlib import suppress
from io import BytesIO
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
from ...queue.sending.enqueue import new_messages_of
from ...tenants.schemas import SCHEMA
from ...types import NewMessage
from ...utils.foreign_code import get_logger
from .. import envelope
from ..project import stored_name
from ..running.context import context_of, inherited_properties
from ..runs import TaskRun, current_run, owner_of, read, records, write, write_records
from ..sending.refusals import logging_refusal
from ..sending.writes import CountMember
from ..serializers.outlines import CANVASES
from ..serializers.policy import is_json
from ..serializers.values import as_text, decode_call, from_text, rejecting_undecodable, serialize
from ..store import ChordPart

logger = get_logger("django_mqlite.worker")

UNSENT_CHORD_MS = 30 * 86_400_000
"""The lifetime of a chord whose sender stopped before it had sent the whole header."""

LAST_POSITION = 2**62
"""The position of a member without a `group_index`: its result comes after all others."""

INTERNAL_PRIORITY = 1_000
"""Higher than any task's priority, so that a join or a report does not wait behind a backlog."""


@logging_refusal("a chord")
def apply_chord(backend: BaseBackend, header_result_args: Any, body: Any, **_: Any) -> None:
    """Create a chord, or reset it: a frozen chord has the same id each time it is applied."""
    group_id, results = header_result_args[:2]
    shape = size = None
    # The shape is the member ids in nested lists, such as ["a", ["b", "c"]], so that the body gets
    # its results in the same lists. A generator (_regen) is consumed only as its tasks are sent.
    if not isinstance(results, _regen) and any(isinstance(r, GroupResult) for r in results):
        shape, size = as_text(backend, _shape_of(results)), _member_count(results)
    write_records(
        lambda rows: rows.open_chord(str(group_id), shape, UNSENT_CHORD_MS, size),
        backend.app,
        owner=owner_of(group_id),
    )


def _shape_of(results: Any) -> list[Any]:
    return [_shape_of(r.results) if isinstance(r, GroupResult) else str(r.id) for r in results]


def _member_count(results: Any) -> int:
    return sum(_member_count(r.results) if isinstance(r, GroupResult) else 1 for r in results)


def set_chord_size(backend: BaseBackend, group_id: str, chord_size: int) -> None:
    """Store the number of members. Celery does this before it sends the last one."""
    write_records(
        lambda rows: rows.size_chord(rows.chord_name(str(group_id)), chord_size),
        backend.app,
        owner=owner_of(group_id),
    )


def add_to_chord(backend: BaseBackend, group_id: str, result: Any) -> None:
    """Make the chord wait for one more member, by decrementing its finished count."""
    write_records(
        lambda rows: rows.count_members(rows.chord_name(str(group_id)), -1),
        backend.app,
        owner=owner_of(group_id),
    )


def on_chord_part_return(
    backend: BaseBackend, request: Any, state: str, result: Any, errbacks: Any = (), **_: Any
) -> None:
    """Store a member's outcome and count it once. After a redrive, only replace its failure.

    Celery copies a chord's errbacks to inner chords. `errbacks` lists those that already ran there.
    """
    if not (request.group and request.id) or getattr(request, "subtask_type", None) in CANVASES:
        return
    serializer = _opaque_serializer(run := current_run.get(), backend.app)
    # The serializer of results may not take the arguments of the errbacks.
    errbacks = serialize(errbacks, serializer) if errbacks and serializer else list(errbacks)
    owner = run.owner if run else owner_of(request.id)
    part = ChordPart(
        chord_id=_chord_name(str(request.group), owner),
        task_id=str(request.id),
        position=LAST_POSITION if request.group_index is None else request.group_index,
        state=state,
        encoded_outcome=as_text(backend, [backend.encode_result(result, state), errbacks]),
        join=_join_message(request, run, serializer, backend.app, owner),
    )
    write(CountMember(part))


def _chord_name(group_id: str, owner: str | None) -> str:
    return group_id if owner is None else read(lambda: records(owner).chord_name(group_id))


def _opaque_serializer(run: TaskRun | None, app: Any) -> str | None:
    if run is not None:
        return envelope.opaque_serializer(bytes(run.message.body))
    return None if is_json(app.conf.task_serializer) else str(app.conf.task_serializer)


def _decoded_part(
    task_id: str, state: str, outcome: str, *, backend: BaseBackend
) -> tuple[Any, ...]:
    result, errbacks = from_text(backend, outcome)
    if isinstance(errbacks, dict):
        errbacks = decode_call(errbacks, backend.app)
    return task_id, state, result, errbacks


def _is_among(errback: Any, others: list[Any]) -> bool:
    """Also compare pickles, because two copies of an argument without __eq__() are unequal."""
    with suppress(Exception):
        if errback in others:
            return True
    with suppress(Exception):
        return _pickled(errback) in map(_pickled, others)
    return False


def _pickled(value: Any) -> bytes:
    pickler = pickle.Pickler(file := BytesIO())
    pickler.fast = True  # or the bytes would depend on which equal strings are the same object
    pickler.dump(value)
    return file.getvalue()


def fail_unsent(
    backend: BaseBackend, signatures: Any, error: BaseException, state: str, errbacks: Any = ()
) -> None:
    """Fail the tasks of signatures that will never be sent, and count them in their chords.

    Celery misses the tasks in a nested canvas, so the enclosing chord would wait forever.
    """
    for task in _tasks_in(signatures):
        options = task["options"]
        request = Context(options, id=options.get("task_id"), group=options.get("group_id"))
        if request.id:
            backend.store_result(request.id, error, state)
        if request.chord:
            on_chord_part_return(backend, request, state, error, errbacks)


def _tasks_in(signatures: Any) -> Iterator[Any]:
    for item in signatures or ():
        if (kind := item.get("subtask_type")) not in CANVASES:
            yield item
        elif kind != "chord":
            yield from _tasks_in(item["kwargs"]["tasks"])
        elif item["kwargs"]["body"]:
            yield from _tasks_in([item["kwargs"]["body"]])
        yield from _tasks_in(item["options"].get("chain"))


def _join_message(
    request: Any, run: TaskRun | None, serializer: str | None, app: Any, owner: str | None
) -> NewMessage:
    headers = envelope.custom_headers(bytes(run.message.body)) if run else request.headers
    body = envelope.of_join(request, headers or {}, serializer, app, owner)
    properties = inherited_properties(run.message) if run else owner and json.dumps({SCHEMA: owner})
    queue = (request.delivery_info or {}).get("routing_key")
    queue = stored_name(queue or (run.message.queue if run else app.conf.task_default_queue))
    return internal_message(queue, body, envelope.JOIN, properties, id=f"{request.group}:join")


def internal_message(
    queue: str, body: bytes, reply_to: str, properties: str | None = None, id: str | None = None
) -> NewMessage:
    """Return a join, or a report for sweep.py. Its contents have already passed the size limit."""
    new = NewMessage(
        queue,
        body,
        CELERY,
        reply_to=reply_to,
        subject=reply_to.replace(":", "."),
        properties=properties,
        correlation_id=id,
        priority=INTERNAL_PRIORITY,
    )
    return new_messages_of(queue, [new], {})[0]


def join(run: TaskRun, app: Any) -> None:
    """Send the body of a chord whose members have all ended, or fail it."""
    request, backend = run.request, app.backend
    body, chord_id = (
        signature(request["chain"][0], app=app),
        _chord_name(request["group"], run.owner),
    )
    if (chord := read(lambda: records().full_chord(chord_id))) is None:
        return  # a frozen chord was applied again, and its new members will enqueue another join
    run.is_collecting = True
    with context_of(run, app, id=request["id"], parent_id=request["parent_id"]):
        with rejecting_undecodable("the result of a member"):
            parts = [_decoded_part(*part, backend=backend) for part in chord[0]]
        _send_body(body, parts, chord[1], backend, run)
    write_records(lambda rows: rows.delete("chord", chord_id))


def _send_body(
    body: Any, parts: list[tuple[Any, ...]], shape: str | None, backend: BaseBackend, run: TaskRun
) -> None:
    try:
        try:
            body.delay(_header_results(parts, shape, backend))
        except ChordError, Error:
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
        have_run = [errback for *_, of_member in parts for errback in of_member]
        fail_unsent(backend, [body], error, states.FAILURE, errbacks)
        body.options["link_error"] = [e for e in errbacks if not _is_among(e, have_run)]
        backend.chord_error_from_stack(body, error)


def _header_results(parts: list[tuple[Any, ...]], shape: str | None, backend: BaseBackend) -> Any:
    """Return the members' results in the header's shape. Raises ChordError if one has failed."""
    results = {}
    for task_id, state, result, _ in parts:
        results[task_id] = result
        if state in states.PROPAGATE_STATES:
            error = backend.exception_to_python(results[task_id])
            raise ChordError(f"Dependency {task_id} raised {error!r}") from error

    def in_shape(ids: Any) -> Any:
        return results[ids] if isinstance(ids, str) else list(map(in_shape, ids))

    return in_shape(from_text(backend, shape) if shape else results)

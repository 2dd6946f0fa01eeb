"""The *outline* of an opaque call: the ids of the tasks that follow it, as JSON.

It has the form of Celery's signatures, so that the sweep can fail a chain or count a chord's member
without decoding anything. It has no arguments, callbacks or errbacks, and is never sent.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from ...message.opaque import OPAQUE
from .values import decode_call, serialize

EMPTY_EMBED = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))

CANVASES = ("chain", "group", "chord")

IDS = ("task_id", "group_id", "parent_id", "root_id")


class Stored(dict[str, Any]):
    """A part of a stored outline. A sender can put a key into a signature, but not this class."""


def outline_of(embed: Mapping[str, Any], serializer: str | None) -> dict[str, Any]:
    """Return the outline of the chain and the chord in a call's embed or a signature's options.

    With a serializer, the body of a chord includes the opaque call of its join, because the sweep
    may count the last member.
    """
    outline: dict[str, Any] = {}
    if links := embed.get("chain"):
        outline["chain"] = [_signature(link, serializer) for link in links]
    if body := embed.get("chord"):
        outline["chord"] = body_outline(body, serializer)
    return outline


def body_outline(body: Any, serializer: str | None) -> dict[str, Any]:
    """Return the outline of a chord's body."""
    if isinstance(body, Stored) and serializer:
        return body
    outline = _signature(body, serializer)
    if serializer:
        outline[OPAQUE] = serialize(((), {}, {**EMPTY_EMBED, "chain": [body]}), serializer)
    return outline


def _signature(signature: Any, serializer: str | None) -> dict[str, Any]:
    options, kind = signature.get("options") or {}, signature.get("subtask_type")
    kept: dict[str, Any] = {name: str(options[name]) for name in IDS if options.get(name)}
    kept |= {"group_index": options.get("group_index"), **outline_of(options, serializer)}
    kwargs: dict[str, Any] = {}
    if kind in ("chain", "group"):
        kwargs["tasks"] = [
            _signature(task, serializer) for task in _listed(signature["kwargs"]["tasks"])
        ]
    elif kind == "chord":
        header, body = signature["kwargs"]["header"], signature["kwargs"]["body"]
        kwargs = {"header": list(_only_ids(header)), "body": body and _signature(body, serializer)}
    parts = {"args": [], "kwargs": kwargs, "options": kept}
    return {"task": signature["task"], "subtask_type": kind, **parts}


def _only_ids(tasks: Any) -> Iterator[dict[str, Any]]:
    """Yield the tasks of an unsent header, which are never counted. Each may repeat the body."""
    for task in _listed(tasks):
        if task.get("subtask_type") in CANVASES:
            for part in ("tasks", "header", "body"):
                yield from _only_ids(task["kwargs"].get(part))
        elif id := task["options"].get("task_id"):
            yield {"task": task["task"], "options": {"task_id": str(id)}}


def linked_ids(embed: Mapping[str, Any]) -> set[str]:
    """Return the ids that are already assigned to the tasks which follow a call."""
    tasks = (task for name in EMPTY_EMBED for task in _only_ids(embed.get(name)))
    return {task["options"]["task_id"] for task in tasks}


def _listed(tasks: Any) -> Any:
    return [tasks] if isinstance(tasks, dict) else tasks or ()


def as_embed(outline: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stored outline as the embed of a request."""
    return {**EMPTY_EMBED, **json.loads(json.dumps(outline), object_hook=Stored)}


def stand_in_for(request: Mapping[str, Any], app: Any) -> dict[str, Any]:
    """Return the parts of a call that cannot be decoded or trusted, to report its failure with."""
    call = {**EMPTY_EMBED, **outline_of(request, None), "args": [], "kwargs": {}}
    if isinstance(body := request.get("chord"), Stored):
        with suppress(Exception):  # other result backends take the chord's errbacks from here
            (call["chord"],) = decode_call(body[OPAQUE], app)[2]["chain"]
    return call

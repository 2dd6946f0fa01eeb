"""The message that stores a call of a Celery task.

Its body is a JSON object with `args`, `kwargs` and the other parts of Celery's protocol 2. The
subject is the task's name. The correlation id is the task's id, which its retries share. With
django-tenants, `schema` repeats the task's owner, because an end record keeps only the body.

An *opaque* envelope has an opaque value and its `outline` in place of `args`, `kwargs` and `embed`.
"""

import json
import math
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from celery.app.task import Context
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu import serialization
from kombu.compression import decompress
from kombu.utils.json import dumps, loads

from ..exceptions import MessageTooLarge
from ..message import CELERY, MessageOptions
from ..message.opaque import OPAQUE, is_opaque
from ..tenants.schemas import SCHEMA
from ..timing import MAX_DURATION_MS
from ..utils.foreign_code import safe_repr
from ..utils.validation import MAX_INTEGER
from .exceptions import NotSupported
from .owners import stored_id
from .priorities import priority_sign
from .project import stored_name
from .serializers import outlines, policy, values

JSON = policy.JSON

NEXT, JOIN, REPORT = "celery:next", "celery:join", "celery:report"
"""Values of `reply_to`, like CELERY_RETRY: a task that follows another, the end of a chord, and the
errbacks and signals of a task that has failed outside Celery's tracer."""

TIME_LIMITS = ("time_limit", "soft_time_limit")

TASK_LIMITS = "mqlite.task_limits"
"""The property that names the time limits which the worker reads from its own code."""

CANVAS_KEYS = ("chain", "callbacks", "chord")

MAX_KEPT_WHOLE = 4_096
"""The size in bytes up to which a completed task keeps the signatures of the tasks after it."""

CELERYS_HEADERS = {*vars(Context), "argsrepr", "kwargsrepr", "lang", "task"} - {"headers"}


UNENCODED = "mqlite_unencoded"
"""The property in which the transport passes on the serializer and the body of an opaque call."""

EMPTY_CALL: dict[str, Any] = {"args": None, "kwargs": None, "embed": {}, "content_type": JSON}
"""The keys that every envelope has, with their values in an opaque one."""


def from_published(published: dict[str, Any], app: Any, limit: int) -> dict[str, Any]:
    """Return the envelope for what Celery has published. Raises NotSupported.

    Raises MessageTooLarge if an opaque call is over the limit; the transport measures JSON.
    """
    headers, body, kind = dict(published["headers"]), published["body"], published["content_type"]
    properties = {**published["properties"], "priority": published["priority"]}
    if not headers.keys() >= {"id", "task"}:
        raise NotSupported(
            "mqlite:// accepts only tasks in Celery's protocol 2. Remove CELERY_TASK_PROTOCOL to "
            "stop using protocol 1, and send other messages with django_mqlite.enqueue()."
        )
    if compression := headers.pop("compression", None):
        body = decompress(body, compression)
    if unencoded := properties.pop(UNENCODED, None):
        _refuse_unwanted(kind, app)
        if (size := values.opaque_size(body)) > limit:
            raise MessageTooLarge(size, limit, is_exact=False)
        serializer, (_, _, embed) = unencoded
        opaque = values.wrap(kind, published["content_encoding"], body)
        call = _opaque_call(opaque, outlines.outline_of(embed or {}, serializer))
    elif "json" in kind:
        args, kwargs, embed = json.loads(body)
        call = {"args": args, "kwargs": kwargs, "embed": embed, "content_type": kind}
    else:
        raise NotSupported(f"mqlite:// cannot store a body that is already encoded as {kind}.")
    return {**call, "headers": headers, "properties": properties, "app": app.main}


def _refuse_unwanted(content_type: str, app: Any) -> None:
    """Keep other formats out of a project that uses and accepts only JSON."""
    is_listed = policy.is_listed(content_type, app.conf.accept_content)
    if not (is_listed or policy.follows_accept_content(app)):
        raise NotSupported(
            f"This project accepts only JSON, and this task is {content_type}. Remove its "
            f"serializer= option, or {policy.missing_consent(content_type, app)}."
        )


def _opaque_call(opaque: values.Opaque, outline: dict[str, Any]) -> dict[str, Any]:
    return {**EMPTY_CALL, OPAQUE: opaque, "outline": outline}


def embed_of(envelope: dict[str, Any]) -> Any:
    """Return the tasks that follow the call, or their outline."""
    return envelope["outline" if is_opaque(envelope) else "embed"]


def opaque_serializer(body: bytes) -> str | None:
    """Return the serializer of an opaque envelope, and None for any other."""
    envelope = json.loads(body)
    return policy.serializer_of(envelope[OPAQUE]["content_type"]) if is_opaque(envelope) else None


def options_of(envelope: dict[str, Any], app: Any) -> MessageOptions:
    """Return the options of the envelope's message."""
    headers = envelope["headers"]
    priority = priority_of(envelope["properties"]["priority"])
    options: MessageOptions = {
        "content_type": CELERY,
        "subject": headers["task"],
        "correlation_id": stored_id(str(headers["id"]), envelope.get(SCHEMA)),
        "priority": priority and priority * priority_sign(app),
    }
    delay = max(0.0, seconds_until(headers.get("eta"), app) or 0)
    if (expires := seconds_until(headers.get("expires"), app)) is not None:
        delay = max(0.0, min(delay, expires))
        options["ttl"] = min(max(0.001, expires - delay), MAX_DURATION_MS / 1000)
    if delay:
        options["delay"] = timedelta(milliseconds=min(math.ceil(delay * 1000), MAX_DURATION_MS))
    if properties := _limit_properties(headers, app):
        options["properties"] = properties
    return options


def priority_of(value: Any) -> int:
    """Return a priority that can be stored. As on Redis, a value that int() refuses counts as 0."""
    with suppress(OverflowError, TypeError, ValueError):
        return max(-MAX_INTEGER, min(int(value or 0), MAX_INTEGER))
    return 0


def limit_ms(seconds: Any, name: str) -> int | None:
    """Return a time limit in milliseconds, or None if there is none. Raises ValueError.

    As in Celery, it may be text, which is what a setting from the environment is.
    """
    with suppress(OverflowError, TypeError, ValueError):
        if (number := float(seconds or 0)) >= 0:
            return math.ceil(number * 1000) if 0 < number < math.inf else None
    raise ValueError(
        f"{safe_repr(seconds)} is not a valid {name}: use a number of seconds, such as 300"
    )


def _limit_properties(headers: dict[str, Any], app: Any) -> dict[str, str]:
    """Return the hard limit, and the names of the limits that Celery has copied from the task."""
    limits = dict(zip(TIME_LIMITS, headers.get("timelimit") or (), strict=False))
    if not any(limits.values()):
        return {}
    properties, task = {}, app.tasks.get(headers["task"])
    milliseconds = {name: limit_ms(limit, name) for name, limit in limits.items()}
    if hard := milliseconds["time_limit"]:
        properties["timeout_ms"] = str(hard)
    if copied := [n for n, limit in limits.items() if limit and limit == getattr(task, n, None)]:
        properties[TASK_LIMITS] = " ".join(copied)
    return properties


def seconds_until(time: str | None, app: Any) -> float | None:
    """Return the seconds until a time in a header, by the clock with which Celery computed it."""
    if not time:
        return None
    at: datetime = maybe_make_aware(maybe_iso8601(time), app.timezone)
    return (at - datetime.now(UTC)).total_seconds()


def encode(envelope: dict[str, Any]) -> bytes:
    """Return the body of the envelope's message."""
    text = str(dumps(envelope, separators=(",", ":"), ensure_ascii=False))
    return text.encode(errors="backslashreplace")  # a lone surrogate stays escaped


def without_canvas(body: bytes) -> bytes | None:
    """Return the shorter body that a completed task keeps, or None to keep it as it is.

    Each link carries the rest of its chain, so whole bodies would need quadratic space.
    """
    if len(body) <= MAX_KEPT_WHOLE:
        return None
    embed = embed_of(envelope := json.loads(body))
    if not any(map(embed.get, CANVAS_KEYS)):
        return None
    embed |= dict.fromkeys(CANVAS_KEYS)
    if is_opaque(envelope):
        envelope[OPAQUE]["data"] = ""
    return encode(envelope)


def sender_in(body: bytes) -> str | None:
    """Return the name of the Celery app that has sent the task, if it is known."""
    with suppress(Exception):  # the handler reports a body that is not an envelope
        return str(json.loads(body)["app"])
    return None


def owner_in_body(body: bytes) -> str | None:
    """Return the schema that the task belongs to, if it is known."""
    with suppress(Exception):
        return str(json.loads(body)[SCHEMA])
    return None


def custom_headers(body: bytes) -> dict[str, Any]:
    """Return the headers that the project and its packages have added, such as a tenant."""
    headers = json.loads(body)["headers"]
    return {name: value for name, value in headers.items() if name not in CELERYS_HEADERS}


def request_of(body: bytes, queue: str) -> dict[str, Any]:
    """Return the request for Celery's tracer. Raises an error for a body that is no envelope.

    An opaque value is not decoded: `args` and `kwargs` are None, and the embed is its outline.
    """
    envelope = _decode(body)
    properties = envelope["properties"]
    if "queue" in envelope and stored_name(envelope["queue"]) == queue:
        queue = envelope["queue"]
    if not isinstance(envelope["headers"]["id"], str):
        envelope["headers"]["id"] = str(envelope["headers"]["id"])
    return {
        **envelope["headers"],
        **envelope["embed"],
        "args": envelope["args"],
        "kwargs": envelope["kwargs"],
        "properties": properties,
        "reply_to": properties.get("reply_to"),
        "correlation_id": properties.get("correlation_id"),
        "is_eager": False,
        "delivery_info": {
            "exchange": "",
            "routing_key": queue,
            "priority": properties.get("priority"),
            "redelivered": False,
        },
    }


def _decode(body: bytes) -> Any:
    """Decode an envelope. Only the serializer that has encoded the arguments may decode them."""
    envelope = json.loads(body)
    if is_opaque(envelope):
        return {**loads(body), "embed": outlines.as_embed(envelope["outline"])}
    if (kind := envelope["content_type"]) == JSON:
        return serialization.loads(body, JSON, "utf-8")
    if not policy.is_json(policy.serializer_of(kind)):
        raise ValueError("Only an opaque envelope can have a format other than JSON.")
    parts = ("args", "kwargs", "embed")
    call = json.dumps([envelope.pop(name) for name in parts])
    decoded = serialization.loads(call, kind, "utf-8", accept=[kind])
    return {**loads(json.dumps(envelope)), **dict(zip(parts, decoded, strict=True))}


def accepted_call(body: bytes, app: Any) -> dict[str, Any]:
    """Return the parts that request_of() has left undecoded. This can run code from the body.

    Raises ContentDisallowed, also for JSON if the project accepts only a signed format.
    """
    envelope = json.loads(body)
    if is_opaque(envelope):
        args, kwargs, embed = values.decode_call(envelope[OPAQUE], app)
        return {**outlines.EMPTY_EMBED, **(embed or {}), "args": args, "kwargs": kwargs}
    if policy.follows_accept_content(app):
        values.require_consent(envelope["content_type"], app)
    return {}


def of_join(
    request: Context, inherited: dict[str, Any], serializer: str | None, app: Any, owner: str | None
) -> bytes:
    """Return the body of the message that ends the chord of this member.

    The chord's body is its next link, so it fails if this message is discarded, for example.
    With a serializer, the envelope is opaque.
    """
    headers = {
        **inherited,
        "id": f"{request.group}:join",
        "task": request.get("task"),
        "group": request.group,
        "parent_id": request.id,
        "root_id": request.root_id,
    }
    priority = (request.delivery_info or {}).get("priority")
    if serializer:
        outline = dict(outlines.body_outline(request.chord, serializer))
        call = _opaque_call(outline.pop(OPAQUE), {"chain": [outline]})
    else:
        call = {"args": [], "kwargs": {}, "embed": {"chain": [request.chord]}, "content_type": JSON}
    rest = {"headers": headers, "properties": {"priority": priority}, "app": app.main}
    return encode(call | rest | ({SCHEMA: owner} if owner else {}))

"""The message that stores a call of a Celery task.

Its body is a JSON object with `args`, `kwargs` and the other parts of Celery's protocol 2. The
subject is the task's name. The correlation id is the task's id, which its retries share.
"""

import json
import math
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from celery.app.task import Context
from celery.backends.base import BaseBackend
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu import serialization
from kombu.compression import decompress
from kombu.utils.json import dumps, loads

from ..message import CELERY, MessageOptions
from ..timing import MAX_DURATION_MS
from ..utils.foreign_code import safe_repr
from .exceptions import NotSupported
from .priorities import priority_sign
from .project import stored_name

JSON = "application/json"

NEXT, JOIN, REPORT = "celery:next", "celery:join", "celery:report"
"""Values of `reply_to`, like CELERY_RETRY: a task that follows another, the end of a chord, and the
errbacks and signals of a task that has failed outside Celery's tracer."""

TIME_LIMITS = ("time_limit", "soft_time_limit")

TASK_LIMITS = "mqlite.task_limits"
"""The property that names the time limits which the worker reads from its own code."""

PASSED_RESULTS_FACTOR = 64
"""The size limit for passing on results, such as those of a chord, in units of MAX_BODY_BYTES."""

CANVAS_KEYS = ("chain", "callbacks", "chord")

MAX_KEPT_WHOLE = 4_096
"""The size in bytes up to which a completed task keeps the signatures of the tasks after it."""

CELERYS_HEADERS = {*vars(Context), "argsrepr", "kwargsrepr", "lang", "task"} - {"headers"}

ESCAPES = re.compile(r"\\\\|(?:\\u(?!00[0-7])[0-9a-f]{4})+")
"""Escaped characters beyond ASCII, or an escaped backslash, which may precede the letter u."""


def json_type_of(published: dict[str, Any]) -> str:
    """Return the content type of what Celery has published. Raises NotSupported."""
    if "json" not in (kind := str(published["content_type"])):
        raise NotSupported(
            f"django-mqlite accepts only JSON, never pickle, and this message is {kind}. Set "
            "CELERY_TASK_SERIALIZER = 'json', and remove any serializer= option."
        )
    return kind


def from_published(published: dict[str, Any]) -> dict[str, Any]:
    """Return the envelope for what Celery has published. Raises NotSupported."""
    headers, body, kind = dict(published["headers"]), published["body"], json_type_of(published)
    if not headers.keys() >= {"id", "task"}:
        raise NotSupported(
            "mqlite:// accepts only tasks in Celery's protocol 2. Remove CELERY_TASK_PROTOCOL to "
            "stop using protocol 1, and send other messages with django_mqlite.enqueue()."
        )
    if compression := headers.pop("compression", None):
        body = decompress(body, compression)
    args, kwargs, embed = json.loads(body)
    return {
        "args": args,
        "kwargs": kwargs,
        "embed": embed,
        "headers": headers,
        "properties": {**published["properties"], "priority": published["priority"]},
        "content_type": kind,
    }


def options_of(envelope: dict[str, Any], app: Any) -> MessageOptions:
    """Return the options of the envelope's message."""
    headers = envelope["headers"]
    priority = int(envelope["properties"]["priority"] or 0)
    options: MessageOptions = {
        "content_type": CELERY,
        "subject": headers["task"],
        "correlation_id": str(headers["id"]),
        "priority": priority and priority * priority_sign(app),
    }
    delay = max(0.0, seconds_until(headers.get("eta"), app) or 0)
    if (expires := seconds_until(headers.get("expires"), app)) is not None:
        delay = max(0.0, min(delay, expires))
        options["ttl"] = min(max(0.001, expires - delay), MAX_DURATION_MS / 1000)
    if delay:
        options["delay"] = timedelta(milliseconds=math.ceil(delay * 1000))
    if properties := _limit_properties(headers, app):
        options["properties"] = properties
    return options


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
    envelope = json.loads(body)
    if not any(map(envelope["embed"].get, CANVAS_KEYS)):
        return None
    envelope["embed"] |= dict.fromkeys(CANVAS_KEYS)
    return encode(envelope)


def sender_in(body: bytes) -> str | None:
    """Return the name of the Celery app that has sent the task, if it is known."""
    with suppress(Exception):  # the handler reports a body that is not an envelope
        return str(json.loads(body)["app"])
    return None


def custom_headers(body: bytes) -> dict[str, Any]:
    """Return the headers that the project and its packages have added, such as a tenant."""
    headers = json.loads(body)["headers"]
    return {name: value for name, value in headers.items() if name not in CELERYS_HEADERS}


def request_of(body: bytes, queue: str) -> dict[str, Any]:
    """Return the request for Celery's tracer. Raises an error for a body that is no envelope."""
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
    if (kind := json_type_of(envelope)) == JSON:
        return serialization.loads(body, JSON, "utf-8")
    parts = ("args", "kwargs", "embed")
    call = json.dumps([envelope.pop(name) for name in parts])
    values = serialization.loads(call, kind, "utf-8", accept=[kind])
    return {**loads(json.dumps(envelope)), **dict(zip(parts, values, strict=True))}


def of_join(request: Context, inherited: dict[str, Any], app: Any) -> bytes:
    """Return the body of the message that ends the chord of this member.

    The chord's body is its next link, so it fails if this message is discarded, for example.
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
    envelope = {"args": [], "kwargs": {}, "embed": {"chain": [request.chord]}, "headers": headers}
    envelope |= {"properties": {"priority": priority}, "content_type": JSON, "app": app.main}
    return encode(envelope)


def as_text(backend: BaseBackend, value: Any) -> str:
    """Return a result as JSON. Raises EncodeError, which fails the task that returned it."""
    encoded = backend.encode(value)
    return ESCAPES.sub(_unescaped, encoded.decode() if isinstance(encoded, bytes) else encoded)


def _unescaped(match: re.Match[str]) -> str:
    if match[0] == r"\\":
        return match[0]
    return str(json.loads(f'"{match[0]}"')).encode(errors="backslashreplace").decode()

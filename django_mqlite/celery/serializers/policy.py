"""Decide which serializers write JSON, and which other formats the project decodes."""

import json
from collections.abc import Iterable
from functools import cache
from typing import Any

from kombu import serialization
from kombu.exceptions import KombuError

from ...conf import get_settings
from ..settings import name_of

JSON = "application/json"

OPT_IN = "set MQLITE['FOLLOW_ACCEPT_CONTENT'] to True"


def content_type_of(serializer: str) -> str:
    """Return the content type of a serializer. As in `accept_content`, it may already be one."""
    return str(serialization.registry.name_to_type.get(serializer, serializer))


def serializer_of(content_type: str) -> str:
    return str(serialization.registry.type_to_name.get(content_type, content_type))


def is_json(serializer: str) -> bool:
    """Return whether the serializer writes a call as a JSON array. Its content type is no proof."""
    return writes_json(serializer) and isinstance(_empty_call(serializer), list)


def writes_json(serializer: str) -> bool:
    """Return whether the serializer writes JSON of any structure, which is enough for results."""
    kind = serialization.registry.name_to_type.get(serializer, "")
    return "json" in kind and _empty_call(serializer) is not None


@cache
def _empty_call(serializer: str) -> object:
    try:
        return json.loads(serialization.dumps(((), {}, {}), serializer)[2])
    except KombuError:  # it only decodes, or it is only for results
        return []
    except TypeError, ValueError:  # it compresses, encrypts or signs
        return None


def follows_accept_content(app: Any) -> bool:
    """Return whether `accept_content` decides what workers decode. Otherwise, they decode JSON.

    A leftover "pickle" in that list must not let a project that sends only JSON run pickles.
    """
    return get_settings().follow_accept_content or not is_json(app.conf.task_serializer)


def is_listed(content_type: str, accepted: Iterable[str] | None) -> bool:
    """Return whether a setting such as `accept_content` names the format.

    Any JSON serializer stands for plain JSON too, in which the joins of its chords are written.
    """
    kinds = set(map(content_type_of, accepted or ()))
    if content_type in kinds:
        return True
    return content_type == JSON and any(is_json(serializer_of(kind)) for kind in kinds)


def missing_consent(content_type: str, app: Any) -> str:
    """Return what the project must do before workers decode this format, or "" if nothing."""
    steps = []
    if not is_listed(content_type, app.conf.accept_content):
        steps.append(f"add {serializer_of(content_type)!r} to {name_of(app, 'accept_content')}")
    if not follows_accept_content(app):
        steps.append(OPT_IN)
    return " and ".join(steps)

"""Decide which serializers write JSON, and which other formats the project decodes."""

import json
from collections.abc import Iterable
from functools import cache
from typing import Any

from kombu import serialization
from kombu.exceptions import KombuError

from ...conf import get_settings
from ..settings import name_of

OPT_IN = "set MQLITE['FOLLOW_ACCEPT_CONTENT'] to True"


def content_type_of(serializer: str) -> str:
    """Return the content type of a serializer. As in `accept_content`, it may already be one."""
    return str(serialization.registry.name_to_type.get(serializer, serializer))


def serializer_of(content_type: str) -> str:
    return str(serialization.registry.type_to_name.get(content_type, content_type))


def is_json(serializer: str) -> bool:
    """Return whether the serializer writes plain JSON. Its name or content type is no proof."""
    kind = serialization.registry.name_to_type.get(serializer, "")
    return "json" in kind and _keeps_structure(serializer)


@cache
def _keeps_structure(serializer: str) -> bool:
    try:
        call = json.loads(serialization.dumps(((), {}, {}), serializer)[2])
    except KombuError:  # it only decodes, or it is only for results
        return True
    except (TypeError, ValueError):  # it compresses, encrypts or signs
        return False
    return isinstance(call, list) and len(call) == 3


def follows_accept_content(app: Any) -> bool:
    """Return whether `accept_content` decides what workers decode. Otherwise, they decode JSON.

    Up to 0.5.0, a leftover "pickle" in that list was harmless, and it must remain so. Those
    versions refused to start under either condition.
    """
    return get_settings().follow_accept_content or not is_json(app.conf.task_serializer)


def is_listed(content_type: str, accepted: Iterable[str] | None) -> bool:
    """Return whether a setting such as `accept_content` names the format."""
    return content_type in map(content_type_of, accepted or ())


def missing_consent(content_type: str, app: Any) -> str:
    """Return what the project must do before workers decode this format, or "" if nothing."""
    steps = []
    if not is_listed(content_type, app.conf.accept_content):
        steps.append(f"add {serializer_of(content_type)!r} to {name_of(app, 'accept_content')}")
    if not follows_accept_content(app):
        steps.append(OPT_IN)
    return " and ".join(steps)

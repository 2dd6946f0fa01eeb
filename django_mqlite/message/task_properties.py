"""The properties of a task's message that workers and the broker use without the task backend."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from ..timing import MAX_DURATION_MS
from ..types import NewMessage
from .body_encoding import CELERY, TASK
from .former_names import original_path

if TYPE_CHECKING:
    from ..models import Message

ORIGIN, FROM_OUTSIDE = "origin", "http"
"""The property, and its value, with which the broker marks a task that a client has sent."""

WORKFLOW_ROLE = "mqlite.workflow"
"""The property of a task that needs the workflows app: "run", "batch" or "child"."""

STORES_STARTS = "mqlite.stores_starts"
"""The property of a run whose steps are stored when they start. Those of 0.2.0 were not."""

SCOPE = "mqlite.scope"
"""The property of a bulk call with the digest of its tenant, which all calls of a list share."""

POSITION = "mqlite.position"
"""The property with the positions of a call's loops, as a JSON text."""

ADVANCED_AT = "mqlite.advanced_at"
"""The property with the last time at which one of those loops advanced, in epoch milliseconds."""

REPLY_TO = "workflow:"
"""The beginning of the `reply_to` of a workflow's child. The sequence number of its run follows."""

CELERY_RETRY = "celery:retry"
"""The `reply_to` of the message that a Celery task's retry() has sent."""

FIRST_MESSAGE = "mqlite.first_message"
"""The property of such a message with the id of the one that began its call."""

CELERY_OWN = ("celery:join", "celery:report")
"""The `reply_to` of the Celery app's messages that end a chord or report a failure."""

MODELS_IN_KEY = re.compile(r" \(models: ([^()]+)\)")


def is_from_outside(message: Message) -> bool:
    """Return whether an HTTP client has sent the task, so that its names must cause no import."""
    return isinstance(message.properties, dict) and message.properties.get(ORIGIN) == FROM_OUTSIDE


def first_message_of(message: Message) -> int:
    """Return the id of the message, or of the one whose Celery task it retries."""
    is_retry = message.content_type == CELERY and message.reply_to == CELERY_RETRY
    properties = message.properties if is_retry and isinstance(message.properties, dict) else {}
    first = str(properties.get(FIRST_MESSAGE))
    return int(first) if re.fullmatch("[0-9]{1,18}", first) else message.pk


def workflow_role(properties: object) -> str | None:
    """Return WORKFLOW_ROLE, even if another program has stored something other than an object."""
    return properties.get(WORKFLOW_ROLE) if isinstance(properties, dict) else None


def has_workflow_role(message: Message) -> bool:
    return isinstance(message.properties, dict) and WORKFLOW_ROLE in message.properties


def key_of_task(path: str, key: str) -> str:
    """Return the unique key of a call for which the task's format string gives `key`."""
    return f"{original_path(path)}: {key}"


def key_without_task(message: NewMessage) -> str | None:
    """Return the key that a call had up to version 0.8.0, if key_of_task() has changed it."""
    if message.unique_key is None or message.content_type != TASK:
        return None
    prefix = key_of_task(message.subject or "", "")
    return message.unique_key[len(prefix) :] if message.unique_key.startswith(prefix) else None


def other_keys(message: NewMessage) -> list[str]:
    """Return the keys that the same call may be stored with, besides the message's unique key.

    They get any suffix that middleware has added. Without it, all hashed keys have the same length.
    """
    if (key := message.unique_key) is None:
        return []
    if (shared := key_without_task(message)) is not None:
        return [shared]
    return [equal + key[len(equal) :] for equal in message.equal_keys.splitlines()]


def common_key(message: NewMessage) -> str | None:
    """Return a unique key that is the same for all ways to write the message's call."""
    if (key := message.unique_key) is None:
        return None
    first = message.equal_keys.partition("\n")[0]
    return first + key[len(first) :]


def key_with_models(key: str, labels: Sequence[str]) -> str:
    """Add the labels of the models whose primary keys a call's unique key contains."""
    return f"{key} (models: {' '.join(labels)})" if labels else key


def split_models(key: str) -> tuple[str, list[str]]:
    """Return the arguments of key_with_models(). Version 0.2.0 stored the key without labels."""
    match = MODELS_IN_KEY.search(key)
    return (key.replace(match[0], ""), match[1].split()) if match else (key, [])


def stored_timeout_ms(value: object) -> int | None:
    """Return the timeout that a task's property `timeout_ms` stores, or None if it is not valid."""
    if (
        not isinstance(value, str)
        or not value.isdecimal()
        or len(value) > len(str(MAX_DURATION_MS))
    ):
        return None
    return int(value) or None


def timeout_ms_of(message: Message) -> int | None:
    """Return the timeout that was stored with a task's message, or None for its queue's."""
    properties = message.properties if message.content_type in (TASK, CELERY) else None
    if not isinstance(properties, dict):
        return None
    return stored_timeout_ms(properties["timeout_ms"]) if "timeout_ms" in properties else None

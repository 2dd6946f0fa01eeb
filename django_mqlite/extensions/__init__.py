"""The registry of extensions. The core calls their hooks, and never imports them."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from django.db.models import Q

from ..message.task_properties import REPLY_TO, WORKFLOW_ROLE
from .base import Extension, TickDispatcher

if TYPE_CHECKING:
    from ..models import Message
    from .observer import Observer

__all__ = ["Extension"]

extensions: dict[str, Extension] = {}
"""The extensions by label."""


def register_extension(extension: Extension) -> None:
    """Add an extension. An optional app does this in ready()."""
    extensions[extension.label] = extension


def optional_apps() -> dict[str, Extension]:
    """Return the extensions that have tables, by the label of their app."""
    return {label: extension for label, extension in extensions.items() if extension.tables}


def runs_condition(reason: str, event: str = "") -> Q:
    """Return the condition for the runs that wait for `event`, or else for this reason.

    An index serves it, unless the reason is "all".
    """
    conditions = (extension.runs_condition(reason, event) for extension in extensions.values())
    return next(filter(None, conditions), Q(pk__in=[]))


def retry_advice(using: str, ids: Sequence[int]) -> list[str]:
    """Return how to finish the work of dead letters for which a bulk retry is not enough."""
    return [text for app in extensions.values() for text in app.retry_advice(using, ids)]


def retry_refusal(letter: "Message") -> str:
    """Return why a retry of the dead letter would fail at once, and what to do; or ""."""
    return "".join(app.retry_refusal(letter) for app in workflow_extensions(letter))


def discard_warnings(using: str, ids: Sequence[int]) -> list[str]:
    """Return what is left undone if these messages are discarded or deleted."""
    return [text for app in extensions.values() if (text := app.discard_warning(using, ids))]


def workflow_extensions(message: "Message") -> list[Extension]:
    """Return all extensions if the message has the property WORKFLOW_ROLE, and otherwise none."""
    has_workflow_role = isinstance(message.properties, dict) and WORKFLOW_ROLE in message.properties
    return list(extensions.values()) if has_workflow_role else []


def discard_stopped(using: str, claimed: Sequence["Message"]) -> list["Message"]:
    """Discard and return the claimed children that must not start, because a run has stopped."""
    if children := [m for m in claimed if m.reply_to and m.reply_to.startswith(REPLY_TO)]:
        ids = {id for app in extensions.values() for id in app.discard_stopped(using, children)}
        return [child for child in children if child.pk in ids]
    return []


def new_observer(using: str) -> "Observer":
    return next(filter(None, (extension.observer(using) for extension in extensions.values())))


def new_dispatcher(using: str) -> TickDispatcher:
    return next(filter(None, (extension.dispatcher(using) for extension in extensions.values())))

"""The registry of extensions. The core calls their hooks, and never imports them."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from .base import Extension

if TYPE_CHECKING:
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


class TickDispatcher(Protocol):
    """The object that enqueues the ticks of schedules for a reaper."""

    needs_polls: bool
    """False if poll() has nothing left to do, because the project declares no schedule."""

    def poll(self) -> float | None: ...

    def dispatch_created(self, until: int) -> bool: ...


class Features:
    """The work that monitoring, schedules and topics add to workers. `apps.py` supplies it."""

    new_observer: Callable[[str], Observer]
    new_dispatcher: Callable[[str], TickDispatcher]
    merge_match_counts: Callable[..., int]
    mail_error: Callable[..., bool]


features = Features()

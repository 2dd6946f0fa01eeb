"""Batches and durable workflows: an optional app with one table."""

import importlib
import typing

from .exceptions import Cancelled, StepFailed, StepOutcome, WaitTimeout, WorkflowError

if typing.TYPE_CHECKING:
    from ..task_backend import Call
    from .batches import Batch, abatch, batch
    from .events import acancel, asend, cancel, send
    from .flow import Flow
    from .recovery.resuming import aresume, resume
    from .runs import workflow
    from .steps.waits import Event
else:
    _MODULES = {
        **dict.fromkeys(("Batch", "abatch", "batch"), ".batches"),
        **dict.fromkeys(("acancel", "asend", "cancel", "send"), ".events"),
        **dict.fromkeys(("aresume", "resume"), ".recovery.resuming"),
        "Call": "..task_backend",
        "Event": ".steps.waits",
        "Flow": ".flow",
        "workflow": ".runs",
    }

    def __getattr__(name: str) -> object:
        """Import on first use, because Django imports this package before the apps are ready."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(_MODULES[name], __name__), name)


__all__ = [
    "Batch",
    "Call",
    "Cancelled",
    "Event",
    "Flow",
    "StepFailed",
    "StepOutcome",
    "WaitTimeout",
    "WorkflowError",
    "abatch",
    "acancel",
    "aresume",
    "asend",
    "batch",
    "cancel",
    "resume",
    "send",
    "workflow",
]

"""A durable task and message queue in a Django project's own SQLite or PostgreSQL database."""

import importlib
import typing

from .exceptions import (
    AccessKeyExists,
    AccessKeyNotFound,
    CopiedDatabase,
    DuplicateConflict,
    GroupRequired,
    LimitKeyRefused,
    LockLost,
    MessageReferenced,
    MessageTooLarge,
    MigrationRequired,
    MoveUnfinished,
    MqliteError,
    NameConflict,
    PriorityRefused,
    QueueNotDeletable,
    QueueNotFound,
    RedriveRefused,
    Reject,
    Retry,
    ScheduleExists,
    ScheduleNotFound,
    SchemaVersionMismatch,
    TopicNotFound,
    TransactionRefused,
    UniqueKeyTaken,
)
from .message import Draft

if typing.TYPE_CHECKING:
    from .handlers import handler
    from .handlers.periodic import periodic
    from .shortcuts import aenqueue, aenqueue_many, apublish, enqueue, enqueue_many, publish
    from .task_backend.decorator import task
else:
    _MODULES = {
        "handler": ".handlers",
        "periodic": ".handlers.periodic",
        "task": ".task_backend.decorator",
    }

    def __getattr__(name: str) -> object:
        """Import Django on first use, because the client and the pytest plugin run without it."""
        if name not in {*__all__, *_MODULES}:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = _MODULES.get(name, ".shortcuts")
        value = globals()[name] = getattr(importlib.import_module(module, __name__), name)
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__version__ = "0.10.0"

__all__ = [
    "AccessKeyExists",
    "AccessKeyNotFound",
    "CopiedDatabase",
    "Draft",
    "DuplicateConflict",
    "GroupRequired",
    "LimitKeyRefused",
    "LockLost",
    "MessageReferenced",
    "MessageTooLarge",
    "MigrationRequired",
    "MoveUnfinished",
    "MqliteError",
    "NameConflict",
    "PriorityRefused",
    "QueueNotDeletable",
    "QueueNotFound",
    "RedriveRefused",
    "Reject",
    "Retry",
    "ScheduleExists",
    "ScheduleNotFound",
    "SchemaVersionMismatch",
    "TopicNotFound",
    "TransactionRefused",
    "UniqueKeyTaken",
    "aenqueue",
    "aenqueue_many",
    "apublish",
    "enqueue",
    "enqueue_many",
    "handler",
    "periodic",
    "publish",
]

if typing.TYPE_CHECKING:  # `import *` has to work on Django 5.2 without django-tasks
    __all__ += ["task"]

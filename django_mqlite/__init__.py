"""A durable task and message queue in a Django project's own SQLite or PostgreSQL database."""

import typing

from .exceptions import (
    AccessKeyExists,
    AccessKeyNotFound,
    CopiedDatabase,
    CostRefused,
    DuplicateConflict,
    GroupRequired,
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

# The client and the pytest plugin run without Django.
lazy from .handlers import handler
lazy from .handlers.periodic import periodic
lazy from .shortcuts import aenqueue, aenqueue_many, apublish, enqueue, enqueue_many, publish
lazy from .task_backend.bulk_tasks import bulk_task
lazy from .task_backend.decorator import task

__version__ = "0.10.0"

__all__ = [
    "AccessKeyExists",
    "AccessKeyNotFound",
    "CopiedDatabase",
    "CostRefused",
    "Draft",
    "DuplicateConflict",
    "GroupRequired",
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
    "bulk_task",
    "enqueue",
    "enqueue_many",
    "handler",
    "periodic",
    "publish",
]

if typing.TYPE_CHECKING:  # `import *` must not replace the decorator of django.tasks
    __all__ += ["task"]

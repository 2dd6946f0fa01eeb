"""A backend for Django's tasks framework: tasks as messages, in the transaction of their caller.

Called task_backend and not tasks, because other task queues import every module named tasks.
"""

from ..extensions import register_extension
from ..utils.imports import resolve_imports
from .backend import MqliteBackend
from .calls import Call, Draft
from .compat import ReturnValueRefused, UnknownTask
from .extension import TaskExtension
from .many import aenqueue_tasks, enqueue_tasks
from .options import MqliteTask, task_options
from .results import MqliteTaskContext, MqliteTaskResult
from .value_errors import InstanceDoesNotExist, UnknownType
from .value_types import register_type

__all__ = [
    "Call",
    "Draft",
    "InstanceDoesNotExist",
    "MqliteBackend",
    "MqliteTask",
    "MqliteTaskContext",
    "MqliteTaskResult",
    "ReturnValueRefused",
    "UnknownTask",
    "UnknownType",
    "aenqueue_tasks",
    "enqueue_tasks",
    "register_type",
    "task_options",
]


resolve_imports(__name__, f"{__name__}.backend")  # eager.py registers a check
register_extension(TaskExtension())

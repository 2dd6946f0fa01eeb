"""Begin a traceback at the task, instead of at the worker that called it."""

from types import TracebackType

CALLERS = frozenset({"asgiref", "asyncio", "celery", "concurrent", "contextlib", "django_mqlite"})
"""The packages through which a worker calls a task or a handler."""


def task_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback from its first frame outside the worker.

    Without such a frame, the package's own errors keep only the frame that raised them, because
    their text explains them. Any other error may be a bug in the worker, and keeps all frames.
    """
    entry = error.__traceback__
    while entry and _is_caller(entry.tb_frame.f_globals.get("__name__")):
        if entry.tb_next is None:
            return entry if _is_caller(type(error).__module__) else error.__traceback__
        entry = entry.tb_next
    return entry


def _is_caller(module: object) -> bool:
    return type(module) is str and module.partition(".")[0] in CALLERS

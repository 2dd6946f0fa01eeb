"""Tracebacks that begin at the task, instead of at the worker that called it."""

from collections.abc import Iterator, Sequence
from traceback import TracebackException, walk_tb
from types import FunctionType, TracebackType
from typing import NamedTuple

CALLERS = frozenset({"asgiref", "asyncio", "celery", "concurrent", "contextlib", "django_mqlite"})
"""The packages through which a worker calls a task or a handler."""


class Place(NamedTuple):
    """One frame of a stack. It keeps no variable alive, and can be sent to another process."""

    module: str
    file: str
    function: str
    line: int


def traceback_of(stack: Sequence[Place]) -> TracebackType | None:
    """Return a traceback through these places, so that logs and error trackers show them.

    A traceback needs a frame for each place. A generator provides one without running any code.
    """
    entry = None
    for module, file, function, line in reversed(stack):
        code = _stand_in.__code__.replace(co_filename=file, co_name=function, co_firstlineno=line)
        frame = FunctionType(code, {"__name__": module})().gi_frame
        entry = TracebackType(entry, frame, tb_lasti=0, tb_lineno=line)
    return entry


def _stand_in() -> Iterator[None]:
    yield


def task_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback from its first frame outside the worker, unless the worker is broken."""
    return error.__traceback__ if _may_be_worker_bug(error) else _outside_worker(error)


def task_exc_info(
    error: BaseException,
) -> tuple[type[BaseException], BaseException, TracebackType | None]:
    """Return the `exc_info` for a log record."""
    return type(error), error, task_traceback(error)


def format_task_error(error: BaseException) -> list[str]:
    """Format the error like format_exception(), but begin it and each cause at the task."""
    summary = TracebackException(*task_exc_info(error), compact=True)
    link: BaseException | None = None if _may_be_worker_bug(error) else error
    shown: TracebackException | None = summary
    while link is not None and shown is not None:
        kept = sum(1 for _ in walk_tb(_outside_worker(link)))
        del shown.stack[: max(0, len(shown.stack) - kept)]
        link = link.__cause__ if shown.__cause__ else link.__context__
        shown = shown.__cause__ or shown.__context__
    return list(summary.format())


def _outside_worker(error: BaseException) -> TracebackType | None:
    entry = error.__traceback__
    while entry and _is_caller(entry.tb_frame.f_globals.get("__name__")):
        entry = entry.tb_next
    return entry


def _may_be_worker_bug(error: BaseException) -> bool:
    """Return whether only the worker's frames can explain the error."""
    is_deliberate = type(error) is TimeoutError or _is_caller(type(error).__module__)
    return not is_deliberate and _outside_worker(error) is None


def _is_caller(module: object) -> bool:
    return type(module) is str and module.partition(".")[0] in CALLERS

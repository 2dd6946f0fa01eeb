"""The places in which an exception may interrupt a handler's thread."""

import sys
from itertools import accumulate
from traceback import walk_stack
from types import FrameType

from ...utils.foreign_code import GuardedLogger, call_guarded
from ...utils.imports import is_importing

FRAGILE_MODULES = frozenset({
    "django_mqlite", "django.db.backends", "django.db.transaction", "django.db.utils", "psycopg",
    "psycopg_binary", "psycopg_c", "psycopg_pool", "psycopg2", "contextlib", "weakref",
    "_weakrefset",
})  # fmt: skip
"""An exception in this code could leave a lock held, a transaction open or a connection busy."""

BLOCK_METHODS = ("__enter__", "__exit__")
LOCK_METHODS = ("acquire", "release")
"""Methods that an exception must not interrupt, or a lock could stay held. LOCK_METHODS count only
in the standard library, because a task may also be named `release`."""

SERIALIZER = "kombu.serialization"
"""Never interrupted: it would wrap the exception in an EncodeError, which the task would not
recognize as its time limit."""

LIBSQL = "django_mqlite.libsql.connection"
"""Never interrupted: a broken request could damage the pool of sockets that the worker's own
threads use too."""

GUARDS = (call_guarded.__code__, GuardedLogger.log.__code__)
"""Never interrupted: they ignore every exception of a receiver, a tracer or a log handler."""


def is_safe(frame: FrameType) -> bool:
    """Return whether an exception may be raised at any instruction of this innermost frame."""
    name, module = frame.f_code.co_name, module_of(frame)
    is_lock = name in LOCK_METHODS and module.partition(".")[0] in sys.stdlib_module_names
    if name in BLOCK_METHODS or is_lock or _is_fragile(module) or is_importing(frame):
        return False
    return not is_protected(frame)


def is_protected(frame: FrameType) -> bool:
    """Return whether the frame belongs to a call that must not end in an interruption."""
    return any(_protects_its_calls(outer) for outer, _ in walk_stack(frame))


def _protects_its_calls(frame: FrameType) -> bool:
    """Return whether it is unsafe to interrupt anything that this frame calls.

    For example, Python ignores an exception in `__del__`, so the handler would run on. An exception
    while a subprocess starts would leave it running before its pid has been recorded.
    """
    name, module = frame.f_code.co_name, module_of(frame)
    if name in (*BLOCK_METHODS, *LOCK_METHODS, "start_tracked"):
        return _is_fragile(module)
    return name == "__del__" or module in (SERIALIZER, LIBSQL) or frame.f_code in GUARDS


def _is_fragile(module: str) -> bool:
    packages = accumulate(module.split("."), "{}.{}".format)
    return not FRAGILE_MODULES.isdisjoint(packages)


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

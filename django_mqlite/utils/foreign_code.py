"""Guarded calls of foreign code: its exceptions are handled or logged, and never propagated.

Foreign code is code of the project: properties and `__str__` of exceptions, signal receivers,
`from_db()`, `post_init`, log handlers and filters, task factories of the event loop. The threads
that claim messages and settle and renew leases call it only with a guard, because an exception
there would stop all handlers of the worker. The guards also catch SystemExit.
"""

import contextlib
import inspect
import logging
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

from .expansion import expands_as_text


def call_guarded[T](function: Callable[[], T], on_error: Callable[[BaseException], T]) -> T:
    """Return the result of `function`, or of `on_error` with the exception that it raised."""
    try:
        return function()
    except BaseException as error:
        if is_interrupt(error):
            raise
        return on_error(error)


def run_guarded(function: Callable[[], object]) -> None:
    """Call `function` and ignore its result; log any exception."""
    call_guarded(function, _log_ignored)


def _log_ignored(error: BaseException) -> None:
    logger.error("a listener raised %s; the error is ignored", type(error).__name__, exc_info=error)


def call_briefly(function: Callable[[], object], seconds: float) -> None:
    """Call the function in a new thread, and wait for it at most this long."""
    thread = threading.Thread(target=function, name="mqlite-call", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # the interpreter is exiting, or has too many threads
        function()
    else:
        thread.join(seconds)


def safe_repr(value: object) -> str:
    """Return the `repr` of a value for an error message, even if that raises or is too large."""
    fallback = f"a value of type {type(value).__name__}"
    return call_guarded(
        lambda: fallback if expands_as_text(value) else str.__str__(repr(value))[:100],
        lambda error: fallback,
    )


def is_interrupt(error: BaseException) -> bool:
    """Return True if the error is Ctrl-C, which is always propagated.

    A worker handles SIGINT itself, so there a KeyboardInterrupt was raised by foreign code.
    """
    return (
        issubclass(type(error), KeyboardInterrupt)
        and threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    )


class GuardedLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that ignores exceptions of handlers, filters and formatters."""

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        try:
            self.logger.log(level, msg, *args, stacklevel=2, **kwargs)
        except BaseException as error:
            if is_interrupt(error):
                raise
            report_log_error(msg, error)


def report_log_error(msg: object, error: BaseException) -> None:
    with contextlib.suppress(Exception):
        sys.stderr.write(f"a log handler raised {type(error).__name__}: {msg}\n")


def get_logger(name: str) -> GuardedLogger:
    """Return the guarded logger of this name."""
    return GuardedLogger(logging.getLogger(name))


logger = get_logger("django_mqlite")


def own_wrapper[T](wrapper: T) -> T:
    """Mark an execute wrapper that accepts named parameters, and runs inside past_wrappers()."""
    vars(wrapper)["is_mqlite_wrapper"] = True
    return wrapper


def is_own_wrapper(wrapper: object) -> bool:
    return hasattr(wrapper, "is_mqlite_wrapper")


def without_proxies(driver: Any) -> Any:
    """Return the driver's own connection, which a monitoring agent may have wrapped."""
    return inspect.unwrap(driver)

"""The patches of `logging`: the package's own, and those of other tools."""

import logging
from collections.abc import Callable
from types import FunctionType
from typing import Any

_LOGGING_GLOBALS = vars(logging)

capturing: list[object] = [None, None]
"""The package's own replacement of Logger.callHandlers(), and the function that it calls."""


def part_of_logging[F: Callable[..., Any]](function: F) -> F:
    """Give a patch the file name of `logging`.

    Handlers such as loguru's take the first frame outside that file for the caller.
    """
    function.__code__ = function.__code__.replace(co_filename=logging.__file__)
    return function


def is_logging_patched() -> bool:
    """Return whether a tool such as Sentry reads records without a handler."""
    logger_class, (own, wrapped) = logging.Logger, capturing
    call_handlers = wrapped if logger_class.callHandlers is own else logger_class.callHandlers
    for method in (logger_class.makeRecord, logger_class.handle, call_handlers):
        if type(method) is not FunctionType or method.__globals__ is not _LOGGING_GLOBALS:
            return True
    return logging.getLogRecordFactory() is not logging.LogRecord

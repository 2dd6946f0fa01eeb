"""Refuse arguments and results that expand, before Kombu's serializer receives them."""

from functools import partial
from typing import Any

from kombu.exceptions import EncodeError

from ..conf import get_settings
from ..message.size_limits import body_too_large
from ..utils.expansion import ValueTooLarge, check_size, json_parts
from .envelope import PASSED_RESULTS_FACTOR
from .runs import current_run


def check_call(call: object) -> None:
    """Raise MessageTooLarge if the arguments and headers are far over their limit."""
    try:
        check_size(call, "the call", _limit(), _parts_of)
    except ValueTooLarge as error:
        raise body_too_large(error) from error


def check_result(result: object, limit: int | None = None) -> None:
    """Raise EncodeError, which fails the task, if its result is far over the limit."""
    try:
        check_size(result, "The result", limit or _limit(), _parts_of)
    except ValueTooLarge as error:
        raise EncodeError(str(error)) from error


def _limit() -> int:
    """Return the highest limit that may apply: a task can pass on the results of a chord."""
    return get_settings().max_body_bytes * (PASSED_RESULTS_FACTOR if current_run.get() else 1)


def _converted(value: object) -> Any:
    """Count other objects as one byte: Kombu will convert them, and that may have an effect."""
    return " " * len(value) if type(value) is bytes else 0


_parts_of = partial(json_parts, _converted)

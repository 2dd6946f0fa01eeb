"""The size limits of calls and results. A value that expands never reaches Kombu's serializer."""

from functools import partial
from typing import Any

from django.db import connections
from kombu.exceptions import EncodeError
from kombu.utils.json import dumps

from ..conf import get_settings
from ..message.body_encoding import body_too_large
from ..models import Message
from ..utils.engines import engine_of
from ..utils.expansion import MAX_STORABLE, ValueTooLarge, check_size, json_parts
from .runs import current_run

PASSED_RESULTS_FACTOR = 64
"""The size limit for passing on results, such as those of a chord, in units of MAX_BODY_BYTES."""


def size_limit(*, passes_results: bool = False) -> int:
    """Return the maximum bytes of a call or a result, or of one that passes on earlier results."""
    settings = get_settings()
    has_small_rows = engine_of(connections[Message.objects.database]).max_message_bytes
    limit = settings.max_body_bytes if has_small_rows else settings.max_celery_bytes
    if passes_results:
        return max(2 * limit, settings.max_body_bytes * PASSED_RESULTS_FACTOR)
    return limit


def call_limit(headers: dict[str, Any]) -> int:
    """Return the limit of a call. One that continues the current task may pass on its results."""
    run = current_run.get()
    follows = run is not None and (
        not run.is_in_body
        or run.is_succeeded_by(headers)
        or run.message.subject == "celery.chord_unlock"
    )
    return size_limit(passes_results=follows)


def result_limit() -> int:
    """Return the limit of a return value. A chord's body may return what it has received."""
    run, limit = current_run.get(), size_limit()
    return size_limit(passes_results=True) if run and len(run.message.body) > limit else limit


def check_call(body: object, headers: dict[str, Any]) -> None:
    """Raise MessageTooLarge if the arguments and headers are far over their limit as JSON."""
    try:
        check_size([body, headers], "the call", call_limit(headers), _parts_of)
    except ValueTooLarge as error:
        raise body_too_large(error) from error


def check_result(result: object, limit: int) -> None:
    """Raise EncodeError, which fails the task, if its result is far over the limit as JSON."""
    try:
        check_size(result, "The result", limit, _parts_of)
    except ValueTooLarge as error:
        advice = " Or raise MQLITE['MAX_BODY_BYTES']." if limit < MAX_STORABLE else ""
        raise EncodeError(f"{error}{advice}") from error


def encoded_argument(value: object, name: str) -> str:
    """Return the JSON that a call has for this argument. Raises TypeError or ValueError."""
    check_size(value, name, size_limit(), _parts_of)
    return str(dumps(value, allow_nan=False))


def _converted(value: object) -> Any:
    """Count other objects as one byte: Kombu will convert them, and that may have an effect."""
    return " " * len(value) if type(value) is bytes else 0


_parts_of = partial(json_parts, _converted)

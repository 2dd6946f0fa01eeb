"""The value with which a workflow starts afresh, with new arguments and without its steps."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ...conf import get_settings
from ...message.task_properties import is_from_outside
from ...message.typed_json import has_notes
from ...task_backend.codec import encoded_call
from ...task_backend.from_messages import shared_backend
from ...task_backend.results import MqliteTaskContext
from ..exceptions import WorkflowError
from ..validation import INVALID


@dataclass(frozen=True, slots=True, repr=False)
class Restart:
    """The result of flow.restart(). It is not an exception, which a `with` block might undo."""

    body: bytes


def restart_with(
    context: MqliteTaskContext, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Restart:
    """Check and encode the arguments as enqueue() does. Raises WorkflowError."""
    result, max_bytes = context.task_result, get_settings().max_body_bytes
    conversion = shared_backend(result.backend).conversion
    try:
        body = encoded_call(result.task, args, kwargs, conversion=conversion, max_bytes=max_bytes)
    except INVALID as error:
        raise WorkflowError(f"flow.restart() is invalid: {error}") from error
    if is_from_outside(context.message) and has_notes(json.loads(body)):
        raise WorkflowError("A run that was sent over HTTP can restart only with plain JSON.")
    return Restart(body)

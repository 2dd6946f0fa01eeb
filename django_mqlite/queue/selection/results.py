"""Read the task results of selected messages."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from django.db.models import QuerySet

from ...extensions.tasks import backend_hooks
from ...message import TASK
from ..support.base import get_model

CHUNK = 100
"""The messages that are in memory at a time. Each may have a large body and a large result."""


def results(messages: QuerySet[Any]) -> Iterator[Any]:
    """Read the ids first: the caller may write, and SQLite refuses that beside an open cursor."""
    ids = list(messages.values_list("pk", flat=True))
    ids = ids if messages.ordered else sorted(ids)
    tasks = get_model("Message").unscoped.using(messages.db).filter(content_type=TASK)
    for start in range(0, len(ids), CHUNK):
        chunk = tasks.defer("log").in_bulk(ids[start : start + CHUNK])
        for id in ids[start : start + CHUNK]:
            if id in chunk and (backend := backend_hooks()):
                with suppress(ValueError):  # NotATask, for a damaged body
                    yield backend.readable_result(chunk[id])

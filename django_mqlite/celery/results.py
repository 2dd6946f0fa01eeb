"""Read the stored results of tasks, which are in their messages or in the app's table."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import zip_longest

from ..message import CELERY
from ..utils.validation import checked_text
from . import store
from .runs import records


def is_storable(id: str) -> bool:
    """Return whether the databases accept the id. It may come from a URL, for example."""
    with suppress(ValueError):
        return bool(checked_text(id, "id"))
    return False


def stored_results(task_ids: Iterable[object]) -> dict[str, str]:
    """Return the latest result of each task that has one, as JSON."""
    names = list(filter(is_storable, map(str, task_ids)))
    (connection, now), size, rows = records(), len(store.BATCH), []
    if len(names) == 1:
        stored = store.RESULT.all(connection, name=names[0], type=CELERY, now=now)
        return {names[0]: max(stored)[1]} if stored else {}
    for start in range(0, len(names), size):
        batch = dict(zip_longest(store.BATCH, names[start : start + size], fillvalue=""))
        rows += store.RESULTS.all(connection, type=CELERY, now=now, **batch)
    return {name: value for name, _, value in sorted(rows)}

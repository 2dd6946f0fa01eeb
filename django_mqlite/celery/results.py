"""Read the stored results of tasks, which are in their messages or in the app's table."""

from collections.abc import Iterable
from contextlib import suppress

from ..utils.validation import checked_text
from .runs import records


def is_storable(id: str) -> bool:
    """Return whether the databases accept the id. It may come from a URL, for example."""
    with suppress(ValueError):
        return bool(checked_text(id, "id"))
    return False


def stored_results(task_ids: Iterable[object]) -> dict[str, str]:
    """Return the latest result of each task that has one, as JSON."""
    return records().results(list(filter(is_storable, map(str, task_ids))))

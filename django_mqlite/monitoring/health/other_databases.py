"""Find work that the routers have stored in a database without workers."""

from collections.abc import Iterator
from contextlib import suppress

from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections, router

from ...conf import get_settings
from ...queue.support.base import get_model
from ...queue.workers import live_workers
from ...routers import PIN_DATABASE, undecided_aliases
from ...transactions.notifier import database_path
from ...transactions.schema_check import has_current_tables
from ...types import UNFINISHED
from .survey import Survey, Symptom


def stranded_work(survey: Survey) -> Iterator[Symptom]:
    for alias in _aliases(survey):
        if alias != survey.using and _has_stranded_work(alias):
            yield Symptom(
                f"Database {alias!r} has unfinished work, but no live worker.",
                f"Run that work with `manage.py runworker --database {alias}`. {PIN_DATABASE}",
            )


def _aliases(survey: Survey) -> list[str]:
    """Only `doctor` searches after the routing is corrected: a probe must not wait for others."""
    with suppress(ImproperlyConfigured):  # the system checks report invalid settings
        if router.routers and not get_settings().workers_per_database:
            return list(connections) if survey.database else undecided_aliases()
    return []


def _has_stranded_work(alias: str) -> bool:
    with suppress(Error, ImproperlyConfigured):  # the queue may have nothing to do with it
        if (path := database_path(alias)) and not path.exists():  # connecting would create it
            return False
        if has_current_tables(connections[alias]) and not live_workers(alias):
            messages = get_model("Message").objects.using(alias)
            return any(messages.filter(state=state).exists() for state in UNFINISHED)
    return False

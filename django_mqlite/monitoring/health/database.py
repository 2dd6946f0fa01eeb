"""The check for a database that can be read, but not written."""

from collections.abc import Iterator

from django.db import Error, connections
from django.utils.translation import gettext as _

from ...queue.workers import LIVE_WITHIN_MS
from ...store import for_connection
from ...transactions import beside_callers_transaction
from ...transactions.notifier import database_path
from ...utils.database_advice import advice, summary
from .survey import Survey, Symptom

PROBE_TIMEOUT = 0.5
"""Seconds that the check waits for SQLite's write lock."""


def unwritable(survey: Survey) -> Iterator[Symptom]:
    """Try a write without effect, but only if the heartbeats of all workers have stopped.

    Workers stay registered during an outage, even after their exit, because they cannot write.
    """
    silent_ms = survey.now - max((worker.seen_at for worker in survey.workers), default=survey.now)
    # The caller's own transaction may hold the lock.
    if silent_ms <= min(LIVE_WITHIN_MS, survey.configured_age) or survey.connection.in_atomic_block:
        return
    try:
        _write_nothing(survey.using)
    except Error as error:
        yield failure_symptom(survey.using, error)._replace(lasted_ms=silent_ms)


def _write_nothing(using: str) -> None:
    is_file = database_path(using) is not None
    with beside_callers_transaction(using):
        connection = connections[using]
        if is_file:
            options = {**connection.settings_dict["OPTIONS"], "timeout": PROBE_TIMEOUT}
            connection.settings_dict = {**connection.settings_dict, "OPTIONS": options}
        for_connection(connection).storage.acquire_write_lock()


def failure_symptom(using: str, error: Exception | None) -> Symptom:
    """Describe an outage. A process that has only seen its end has no `error`."""
    text = _("Database %(alias)s keeps failing") % {"alias": repr(using)}
    if error is None:
        return Symptom(f"{text}.", "")
    hint = advice(error)
    return Symptom(f"{text}: {summary(error).rstrip('.')}.", f"{hint[0].upper()}{hint[1:]}.")

"""Read the stored logs of a message, and assign them to its attempts."""

from typing import Any

from django.conf import settings
from django.utils.timezone import localtime

from ..message.attempt_logs import Entry, Line, stored_entries
from ..timing import epoch_ms, moment
from ..types import AttemptLog, LogLine, State
from ..utils.error_text import stored_failures
from ..utils.local_time import project_time


def logs_of(message: Any) -> list[AttemptLog]:
    """Return a log for each stored failure, and then one for a running or completed attempt."""
    failures = stored_failures(message.errors)
    attempts = [(failure.get("started_at", 0), failure.get("delivery", 0)) for failure in failures]
    if message.state in (State.LOCKED, State.COMPLETED):
        attempts.append((message.locked_at and epoch_ms(message.locked_at), message.delivery_count))
    entries = stored_entries(message.log) if attempts else []
    return [_take(entries, started_at or 0, number) for started_at, number in attempts]


def _take(entries: list[Entry], started_at: int, attempt: int) -> AttemptLog:
    for entry in entries:
        is_own = (entry.started_at, entry.attempt) == (started_at, attempt)
        if is_own or (entry.continues and entry.started_at <= started_at):
            entries.remove(entry)
            lines = tuple(map(_public, entry.lines))
            return AttemptLog(attempt=attempt, lines=lines, list_size=entry.list_size)
    return AttemptLog(attempt=attempt)


def _public(line: Line) -> LogLine:
    time: Any = (localtime if settings.USE_TZ else project_time)(moment(line.time))
    return LogLine(time, line.level, line.logger, line.text, line.number)

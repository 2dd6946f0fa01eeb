"""The attempts of a message, with as much of their errors as the user may see."""

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext

from ...models import Message
from ...timing import epoch_ms, moment
from ...types import AttemptLog, State
from ...utils.error_text import is_interruption, stored_failures
from ...utils.formatting import format_precise_duration, short_error, state_label
from ..formatting import clock_time, displayable, truncated
from ..marks import ALARM, FINE, WARNING
from ..words import shown_name
from .content import content_of, missing_lines

FRAME = re.compile(r'^(([ |]*)File ".*\n?)((?:\2  .*\n?)*)', re.MULTILINE)
"""The line that names a file, its indentation, and the code below it."""

LIBRARY = re.compile(r'[/\\]((site|dist)-packages|lib(64)?/python3[^/]*|Lib|django_mqlite)[/\\]|"<')


class Attempt(NamedTuple):
    """An attempt. `text`, `traceback` and `log` are "" if there are none, or if they are hidden."""

    number: int
    worker: str | None
    started_at: datetime | None
    ended_at: datetime | None
    level: str
    name: str
    text: str = ""
    traceback: str = ""
    log: str = ""
    missing: str = ""
    list_size: int = 1

    def repeats(self, other: Attempt) -> bool:
        """Return whether this is the next attempt, with the same error. Not all attempts count."""
        steps = (1,) if other.level == ALARM else (0, 1)
        return self.error == other.error and self.number - other.number in steps

    @property
    def error(self) -> str:
        return short_error(self.name, self.text) or gettext("hidden")

    @property
    def time(self) -> str:
        return clock_time(self.ended_at or self.started_at)

    @property
    def title(self) -> str:
        return gettext("Attempt %(number)s") % {"number": self.number or "?"}

    @property
    def place(self) -> str:
        """The worker, after the run time if that is known."""
        worker = displayable(self.worker or gettext("an unnamed worker"))
        text = gettext("on %(worker)s") % {"worker": worker}
        if not (self.started_at and self.ended_at):
            return text
        ms = max(0, epoch_ms(self.ended_at) - epoch_ms(self.started_at))
        return f"{format_precise_duration(ms)} {text}"


def failed_attempts(message: Message) -> list[Attempt]:
    """Return the stored failures, the first one first."""
    return [_failed(error, message) for error in stored_failures(message.errors)]


def _failed(error: Mapping[str, Any], message: Message) -> Attempt:
    content = content_of(message)
    texts = {key: content.error(error[key]) for key in ("message", "traceback") if error.get(key)}
    name = shown_name(error.get("class", "").rpartition(".")[2], message)
    text, traceback = texts.get("message") or "", texts.get("traceback") or ""
    line = re.fullmatch(
        r"[\w.]+(?:: (.{0,300}))?\n?", traceback
    )  # without frames; fits the heading
    if line and (line[1] or "") == text:
        traceback = ""
    return Attempt(
        number=error.get("delivery", 0),
        worker=error.get("worker"),
        started_at=moment(error.get("started_at", 0)),
        ended_at=moment(error.get("failed_at", 0)),
        level=WARNING if is_interruption(error) or name == "Retry" else ALARM,
        name=name,
        text=displayable(text),
        traceback=emphasized(traceback),
    )


def emphasized(traceback: str) -> str:
    """Return a traceback or a stack as HTML, in which the frames outside libraries stand out."""
    text, parts, end = truncated(displayable(traceback)), [], 0
    for frame in FRAME.finditer(text):
        if not LIBRARY.search(frame[1]):
            parts.append((text[end : frame.start()], frame[1], frame[3]))
            end = frame.end()
    frames = format_html_join("", "{}<span>{}<b>{}</b></span>", parts)
    return format_html("{}{}", frames, text[end:])


def attempts_context(message: Message) -> dict[str, Any]:
    """Return the last attempt, and the earlier ones in rows, the latest first."""
    attempts = failed_attempts(message)
    if message.state in (State.LOCKED, State.COMPLETED):
        level = FINE if message.state == State.COMPLETED else "busy"
        facts = message.delivery_count, message.locked_by, message.locked_at, message.finished_at
        attempts.append(Attempt(*facts, level, state_label(message.state)))
    earlier = [_with_log(*pair, message) for pair in zip(attempts, message.logs(), strict=True)]
    last = error = None
    if message.state in (State.LOCKED, State.COMPLETED):
        last = earlier.pop()
    elif earlier and (message.state == State.DEAD_LETTERED or message.delivery_count):
        last = error = earlier.pop()
    rows: list[list[Attempt]] = []
    for attempt in earlier:
        if not rows or not attempt.repeats(rows[-1][-1]):
            rows.append([])
        rows[-1].append(attempt)
    return {"error": error, "last": last, "earlier": [_row(row) for row in reversed(rows)]}


def _with_log(attempt: Attempt, log: AttemptLog, message: Message) -> Attempt:
    if not log.lines:
        return attempt
    if (text := content_of(message).log(log)) is None:
        text = gettext("Hidden: you may not view arguments, results and errors.")
    missing = missing_lines(log.missing) if log.missing else ""
    return attempt._replace(log=displayable(text), missing=missing, list_size=log.list_size)


def _row(attempts: Sequence[Attempt]) -> dict[str, Any]:
    first, last = attempts[0], attempts[-1]
    row = {"attempts": attempts[::-1], "time": last.time, "title": last.title, "place": last.place}
    if first is not last:
        row["time"] = format_html("{} – {}", first.time, last.time)
        row["place"] = last._replace(started_at=None).place
    if first.number != last.number:
        row["title"] = f"{gettext('Attempts')} {first.number}–{last.number}"
    if (count := len({attempt.worker for attempt in attempts})) > 1:
        row["place"] = gettext("on %(count)d workers") % {"count": count}
    return row

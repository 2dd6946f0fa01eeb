"""The output of commands: text or JSON, tables, colors, confirmations, errors and exit codes."""

import json
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from time import sleep
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError, OutputWrapper
from django.core.management.color import Style
from django.db import Error
from django.template.defaultfilters import pluralize
from django.utils.timezone import localtime

from django_mqlite import timing
from django_mqlite.exceptions import MqliteError
from django_mqlite.handlers.vocabulary import worded
from django_mqlite.operations.bulk import Selection
from django_mqlite.operations.causes import count_messages
from django_mqlite.types import BulkCount, State
from django_mqlite.utils.database_advice import advice
from django_mqlite.utils.formatting import (
    PREVIEW,
    SECOND,
    format_duration,
    printable,
    shortened,
    state_label,
)

from .table import Cell, Column, format_table

MAX_CAUSE = 100
MAX_TASK_LINES = 20
ERROR, WARNING, SUCCESS = "ERROR", "WARNING", "SUCCESS"
"""The styles of Django for what is wrong, for what may be wrong, and for what is well."""
NO_QUEUES = "There are no queues. Declare them in MQLITE['QUEUES'] and run `manage.py migrate`."


class OutputFailed(Exception):
    """Stdout cannot be written, for example because the disk is full."""


class Marked(NamedTuple):
    """A value of a table in the color of a level."""

    value: object
    level: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Output:
    """Write the output of a command as text or as JSON."""

    stdout: OutputWrapper
    stderr: OutputWrapper
    style: Style
    as_json: bool = False

    def worded(self, for_tasks: str, for_messages: str) -> str:
        """Return the project's word. JSON skips importing its modules, which may print."""
        return for_tasks if self.as_json else worded(for_tasks, for_messages)

    @property
    def noun(self) -> str:
        return self.worded("call", "message")

    @property
    def dead_letter(self) -> str:
        return self.worded("failed task", "dead letter")

    def state(self, state: str) -> str:
        label = state_label(state)
        return self.worded("failed", label) if state == State.DEAD_LETTERED else label

    def answer(self, document: object, text: str, *, failed: bool = False) -> None:
        """Write the document as JSON, or the text; exit with code 1 if the command failed."""
        self._write(_json(document, indent=2) if self.as_json else text)
        if failed:
            sys.exit(1)

    def line(self, document: object, text: str) -> None:
        """Write one answer of a stream: JSON on a single line, or the text."""
        self._write(_json(document) if self.as_json else text)
        self.stdout.flush()

    def answer_table(
        self,
        document: object,
        columns: Sequence[Column | str],
        rows: Iterable[Sequence[object]],
        *,
        empty: str,
        parts: int = 1,
    ) -> None:
        """Write the document as JSON, or a table; if there are no rows, the sentence `empty`.

        A table that is too wide for the terminal may become `parts` tables, or records.
        """
        if self.as_json:
            self.answer(document, "")
            return
        cells = [[self._cell(value) for value in row] for row in rows]
        described = [Column(column) if isinstance(column, str) else column for column in columns]
        width = max(shutil.get_terminal_size().columns, 20) if self.stdout.isatty() else None
        table = format_table(described, cells, width=width, parts=parts) if cells else empty
        self.answer(document, table)

    def colored(self, text: str, level: str) -> str:
        """Return the text in the color of a level; unchanged without colors or a level."""
        return str(getattr(self.style, level)(text)) if level else text

    def note(self, text: str, *, ending: str = "\n") -> None:
        """Write to stderr, so that stdout contains only the answer."""
        self.stderr.write(text, style_func=str, ending=ending)
        self.stderr.flush()

    @contextmanager
    def progress(self, unit: str, total: int) -> Iterator[Callable[[int], None]]:
        """Show a progress bar on stderr if it is a terminal; after Ctrl-C, what has been done."""
        # Not at the top, because workers import this module and show no progress.
        from .progress_bar import ProgressBar  # noqa: PLC0415

        bar = ProgressBar.on(self.stderr, unit=unit, total=total)
        try:
            with bar:
                yield bar.advance_to
        except KeyboardInterrupt:
            self.note(f"Interrupted after {bar.n:,} of {total:,} {unit}.")
            raise

    def confirm(self, question: str, options: Mapping[str, Any]) -> None:
        """Return if --yes was given or the answer is yes; raise CommandError otherwise."""
        if options["yes"]:
            return
        require_terminal(options)
        self.note(f"{question} [y/N] ", ending="")
        try:
            reply = sys.stdin.readline()
        except KeyboardInterrupt:
            reply = ""
        if reply.strip().lower() not in ("y", "yes"):
            raise CommandError("Nothing was done.")

    def confirm_change(
        self, using: str, ids: Sequence[int], question: str, options: Mapping[str, Any]
    ) -> None:
        """Confirm a question about these messages, below their numbers by task."""
        if not options["yes"]:
            self.confirm("\n".join([*task_lines(using, ids), question]), options)

    def apply_confirmed(
        self, selection: Selection, question: str, noun: str, options: Mapping[str, Any]
    ) -> BulkCount:
        """Confirm the question, and change the selected messages with a progress report."""
        if not (ids := selection.confirmed):
            return selection.done
        self.confirm_change(selection.using, ids, question, options)
        with self.progress(noun, len(ids)) as progress:
            return selection.apply(progress)

    def _write(self, text: str) -> None:
        try:
            self.stdout.write(text)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise OutputFailed(error.strerror) from error

    def _cell(self, given: object) -> Cell:
        value, level = given if isinstance(given, Marked) else (given, "")
        is_number = isinstance(value, int) and not isinstance(value, bool)
        text = f"{value:,}" if is_number else cell(value)
        colored = text if value is None else self.colored(text, level)
        return Cell(text, colored, is_empty=value in (None, "", 0), is_number=is_number)


def task_lines(using: str, ids: Sequence[int]) -> list[str]:
    """Return a line for each of the most frequent tasks among these messages, with its number."""
    tasks = Counter[str]()
    for group in count_messages(using, ids):
        tasks[(group.cause.kind and group.cause.name) or ""] += group.messages
    if not any(tasks):
        return []
    counts = tasks.most_common()
    if rest := [count for _, count in counts[MAX_TASK_LINES:]]:
        counts[MAX_TASK_LINES:] = [(f"({plural(len(rest), 'more task')})", sum(rest))]
    width = max(len(f"{count:,}") for _, count in counts)
    return [f"  {count:{width},}  {printable(task or '(other)')}" for task, count in counts]


def has_terminal() -> bool:
    """Return whether stdin is a terminal, so that a person can confirm."""
    return bool(sys.stdin and sys.stdin.isatty())


def require_terminal(options: Mapping[str, Any]) -> None:
    """Raise CommandError if a confirmation is needed and stdin is not a terminal."""
    if not options["yes"] and not has_terminal():
        raise CommandError(
            "Cannot ask for confirmation without a terminal: pass --yes. Nothing was done."
        )


@contextmanager
def as_command_error(*expected: type[Exception]) -> Iterator[None]:
    """Convert expected errors to a CommandError: one sentence, exit code 1, no traceback."""
    refusals: tuple[type[Exception], ...] = (MqliteError, ImproperlyConfigured, *expected)
    try:
        yield
    except refusals as error:
        raise CommandError(str(error)) from error
    except Error as error:
        raise CommandError(f"The database failed: {error} ({advice(error)}).") from error


def repeat(show: Callable[[], None], *, every: float) -> None:
    """Call `show` at intervals of `every` seconds, until Ctrl-C."""
    with suppress(KeyboardInterrupt):
        while True:
            show()
            sleep(every)


def plural(count: int, noun: str) -> str:
    """Return a count with its noun: 1 message, 2 messages."""
    return f"{count:,} {noun}{pluralize(count)}"


def beginning(body: bytes | memoryview) -> str | None:
    """Return the beginning of a body, for a table."""
    return shortened(bytes(body[: 4 * PREVIEW]).decode(errors="replace"))


def lines(text: str) -> str:
    """Escape the control characters of a text, except for its line feeds."""
    return "\n".join(map(printable, text.removesuffix("\n").split("\n")))


def cell(value: object) -> str:
    """Return a value as printable text on one line."""
    match value:
        case None | "":
            return "-"
        case bool():
            return "yes" if value else "no"
        case datetime():
            return f"{localtime(value):%Y-%m-%d %H:%M:%S}"
        case _:
            return printable(str(value))


def _json(document: object, indent: int | None = None) -> str:
    return json.dumps(document, indent=indent, default=datetime.isoformat)


def age(at: datetime | int | None) -> str | None:
    """Return how long ago a time was, or in how long it will be; None without a time.

    An integer is in epoch milliseconds.
    """
    if not at:
        return None
    ms = timing.now_ms() - (at if isinstance(at, int) else timing.epoch_ms(at))
    length = format_duration(abs(ms) // SECOND * SECOND, units=1)
    return length if ms >= 0 else f"in {length}"


def ago(at: datetime | int | None) -> str | None:
    """Return a past time such as `3 min ago`; None without a time."""
    length = age(at)
    return f"{length} ago" if length else None

"""The format and the limits of the column `log`: a JSON array with an Entry for each attempt.

It is apart from `errors`, so that claims and lists do not read it.
"""

import json
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Self

MAX_SIZE = 16_000
"""Characters of one log."""

MAX_LIST_SIZE = 1_000_000
"""Characters of all copies of a list's log together, because each call of the list stores one."""

MAX_LINE = 2_000
MAX_NAME = 100

OVERHEAD = 40
"""The characters that a line takes of the size, beyond its texts."""

MAX_PER_END = MAX_SIZE // OVERHEAD // 2
"""The most lines that can be kept from the beginning, and from the end."""

LAST_TIME = 10**14
"""Later epoch milliseconds are damaged, and might not convert to a local time."""


class Line(NamedTuple):
    number: int
    time: int
    level: str
    logger: str
    text: str


class Entry(NamedTuple):
    """The log of one attempt, whose failure in `errors` has the same number and start."""

    started_at: int
    attempt: int
    lines: Sequence[Line]
    list_size: int = 1
    continues: bool = False
    """True if the attempt only had to wait, as a workflow does. The next delivery continues it."""

    def continued_by(self, later: Self) -> Self:
        offset = self.lines[-1].number
        more = [line._replace(number=line.number + offset) for line in later.lines]
        return later._replace(lines=within_limit([*self.lines, *more], later.list_size))


def within_limit(lines: Iterable[Line], list_size: int) -> list[Line]:
    """Return as many of the first and the last lines as fit; at least the last one."""
    first, last, rest = list[Line](), list[Line](), deque(lines)
    room = min(MAX_SIZE, MAX_LIST_SIZE // list_size)
    while rest:
        side, line = (first, rest.popleft()) if len(first) < len(last) else (last, rest.pop())
        room -= OVERHEAD + len(line.level) + len(line.logger) + len(line.text)
        if room < 0 and last:
            break
        side.append(line)
    return first + last[::-1]


def encoded(entries: Iterable[Entry]) -> str:
    """Return the value of the column. It is ASCII, which a database of any encoding accepts."""
    return json.dumps([entry._asdict() for entry in entries], separators=(",", ":"))


def stored_entries(stored: Any) -> list[Entry]:
    """Return the entries in the column, except those that another program has damaged."""
    entries = []
    for values in stored if isinstance(stored, list) else ():
        with suppress(TypeError, ValueError, OverflowError):
            entry = Entry(**values)
            lines = [Line(int(n), int(at), *map(str, texts)) for n, at, *texts in entry.lines]
            numbers = int(entry.started_at), int(entry.attempt)
            if lines and all(0 < line.time < LAST_TIME for line in lines):
                entries.append(Entry(*numbers, lines, int(entry.list_size), bool(entry.continues)))
    return entries

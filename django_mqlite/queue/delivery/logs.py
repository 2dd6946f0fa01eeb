"""Collect the log of an attempt, and store it in the transaction that ends the attempt."""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from itertools import count
from typing import TYPE_CHECKING

from django.db.backends.base.base import BaseDatabaseWrapper

from ...message.attempt_logs import (
    MAX_LINE,
    MAX_PER_END,
    Entry,
    Line,
    encoded,
    stored_entries,
    within_limit,
)
from ...store import for_connection
from ...store.base.rules import MAX_ERRORS
from ...timing import epoch_ms
from ...utils.error_text import last_failure, storable_within
from ..support.base import parsed

if TYPE_CHECKING:
    from ...models import Message


class Recorder:
    """The first and the last lines of a running attempt.

    Any thread may use it. It has no lock, because a signal handler may log while a line is added.
    """

    sent_at = 0.0
    """The monotonic time at which a child process has last passed `unsent` on."""

    def __init__(self, list_size: int) -> None:
        self.list_size, self.numbers = list_size, count(1)
        self._first: list[Line] = []
        self._last: deque[Line] = deque(maxlen=MAX_PER_END)
        self._unsent: deque[Line] = deque(maxlen=MAX_PER_END)

    @property
    def is_long(self) -> bool:
        return bool(self._last)

    def add(self, line: Line) -> None:
        (self._first if line.number <= MAX_PER_END else self._last).append(line)
        self._unsent.append(line)

    def take_unsent(self) -> list[Line]:
        lines = []
        try:
            while True:
                lines.append(self._unsent.popleft())
        except IndexError:
            return lines

    def lines(self) -> list[Line]:
        lines = sorted([*self._first.copy(), *self._last.copy()])
        return within_limit(map(_storable, lines), self.list_size)


def _storable(line: Line) -> Line:
    return Line(line.number, line.time, *(storable_within(text, MAX_LINE) for text in line[2:]))


def keep_logs(
    connection: BaseDatabaseWrapper, messages: Iterable[Message], *, continues: bool = False
) -> None:
    """Store the logs of these deliveries, whose rows this transaction has locked.

    That needs no lease, because the log of a discarded or released attempt matters too.
    """
    recorders = [(m, recorder) for m in messages if (recorder := m.delivery.log) is not None]
    if not recorders:
        return
    store = for_connection(connection).logs
    stored = store.read(message.pk for message, _ in recorders)
    lines = {recorder: recorder.lines() for recorder in {recorder for _, recorder in recorders}}
    ids: defaultdict[str, list[int]] = defaultdict(list)  # the calls of a list share a statement
    for message, recorder in recorders:
        if message.pk in stored and lines[recorder]:
            start = epoch_ms(message.claimed_at), message.delivery_count
            entry = Entry(*start, lines[recorder], recorder.list_size, continues)
            earlier = stored_entries(parsed(stored[message.pk]))
            ids[encoded(_with(earlier, entry, message))].append(message.pk)
    for document, sharing in ids.items():
        store.write(sharing, document)


def _with(entries: Sequence[Entry], new: Entry, message: Message) -> Sequence[Entry]:
    if any(old[:2] == new[:2] and old.lines[-1][1:] == new.lines[-1][1:] for old in entries):
        return entries  # the settle is repeated
    failed_start = last_failure(message.errors).get("started_at", 0)
    if entries and entries[-1].continues and failed_start < entries[-1].started_at:
        return [*entries[:-1], entries[-1].continued_by(new)]
    return sorted([*entries, new], key=lambda entry: entry.started_at)[-MAX_ERRORS - 1 :]

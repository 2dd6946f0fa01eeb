"""The rows that `iterator()` has read ahead: in memory, or in a temporary file if they are many."""

import pickle
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import date, datetime, time
from itertools import chain
from tempfile import SpooledTemporaryFile
from types import NoneType
from typing import IO, Any
from weakref import finalize

from .driver import Database

MAX_MEMORY = 4 * 1024 * 1024
"""The bytes of pickled rows beyond which all of them move to the file."""

BUFFER_SIZE = 8 * 1024
"""Bytes. Each batch refills the buffer, and the default is too large for a batch of one row."""

PLAIN_TYPES = frozenset({NoneType, int, float, str, bytes, bool, date, time, datetime})
"""The values of SQLite and of Django's converters, which pickle restores exactly."""


class Spool:
    """A queue of rows: `add()` all of them, call `rewind()`, and then `take()` them in order.

    The file has no name, and the system deletes it even if the process is killed. What a project's
    own converter or row factory returns may not survive pickling, so those rows stay in memory.
    """

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(MAX_MEMORY, buffering=BUFFER_SIZE)  # noqa: SIM115
        self._batches = 0
        self._kept: deque[list[Any]] = deque()
        """The batches for which the file has only a None."""
        self._rows: list[Any] = []
        self.close = finalize(self, _discard, self._file)

    def add(self, rows: list[Any]) -> None:
        """Append a batch of rows."""
        is_plain = _are_plain(rows)
        if not is_plain:
            self._kept.append(rows)
        with _explaining_errors():
            pickle.dump(rows if is_plain else None, self._file)
        self._batches += 1

    def rewind(self) -> None:
        """Finish writing, which fails if the disk is full."""
        with _explaining_errors():
            self._file.seek(0)

    def take(self, size: int) -> list[Any]:
        """Remove and return `size` rows, or fewer if they are the last."""
        with _explaining_errors():
            while self._batches and len(self._rows) < size:
                self._rows += pickle.load(self._file) or self._kept.popleft()  # noqa: S301 - our own
                self._batches -= 1
            # A forked child shares the file's position, and moves it if it closes a filled buffer.
            self._file.flush()
        rows, self._rows = self._rows[:size], self._rows[size:]
        return rows


def _are_plain(rows: list[Any]) -> bool:
    return type(rows[0]) is tuple and PLAIN_TYPES.issuperset(map(type, chain.from_iterable(rows)))


def _discard(file: IO[bytes]) -> None:
    with suppress(OSError):  # on a full disk, it fails again to write its buffer
        file.close()


@contextmanager
def _explaining_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Database.OperationalError(
            "A query inside a loop over iterator() needs a temporary file for the loop's remaining "
            f"rows, which failed: {error}. Set TMPDIR to a writable directory with enough space."
        ) from error

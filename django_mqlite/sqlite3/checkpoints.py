"""Checkpoints that cannot trigger the WAL-reset bug; see `has_wal_reset_bug()`.

A checkpoint first reads the length of the WAL, and then how much of it has been copied. If a writer
restarts the WAL between the two, the checkpoint marks frames as copied that are yet to be written.
An open read transaction rules that out: if it uses the WAL, no writer can restart it, and if it
uses only the file, the checkpoint cannot take its lock (`walRestartLog()` and `walCheckpoint()` in
SQLite's wal.c). The last connection's checkpoint is safe too, because no writer exists.
"""

import re
from contextlib import closing, suppress
from os import stat  # a project's tests may patch os.stat
from typing import Any

from .driver import Database, PlainConnection

NEVER = 2**31 - 1
"""The `wal_autocheckpoint` that turns SQLite's checkpoints off; 0 turns off the package's too."""

OVERDUE = 1.1
"""The multiple of its limit at which other processes have kept a WAL from restarting."""

WAL_HEADER, FRAME_HEADER = 32, 24

SETTINGS = re.compile(r"wal_autocheckpoint|journal_|locking_mode|attach|detach", re.IGNORECASE)
"""A statement with one of these words may change what `take_over()` has found."""


def checkpoint(copier: Any, reader: Any, schema: str = "main", begin: str = "BEGIN") -> bool:
    """Make a passive checkpoint, which blocks nobody; return whether the whole WAL is copied.

    Both are connections or cursors of the driver. Close `reader` afterwards. With "BEGIN
    IMMEDIATE", it blocks writers.
    """
    reader.execute(begin)
    pragma(reader, "schema_version")
    is_busy, frames, copied = pragma(copier, f"{schema}.wal_checkpoint(PASSIVE)")
    return not is_busy and frames == copied


def checkpoint_file(copier: Any, path: object, schema: str = "main", begin: str = "BEGIN") -> None:
    """Call `checkpoint()` with a new reader."""
    with closing(PlainConnection(path, timeout=0)) as reader:
        checkpoint(copier, reader, schema, begin)


def pragma(driver: Any, text: str) -> tuple[Any, ...]:
    """Return the row of a pragma that has one."""
    return tuple(driver.execute(f"PRAGMA {text}").fetchall()[0])


class _Wal:
    def __init__(self, schema: str, database: str, limit: int) -> None:
        self.schema, self.database, self.path = schema, database, f"{database}-wal"
        self.limit, self.size = limit, 0


class AutomaticCheckpoints:
    """A safe replacement of the checkpoint that SQLite makes after a commit to a long WAL.

    The driver does not report the length, and SQLite reuses the file without shortening it. With a
    `journal_size_limit` of the threshold, though, the file is larger only while the WAL is longer.
    """

    def __init__(self) -> None:
        self._pages = 1_000
        self._wals: list[_Wal] = []

    def take_over(self, cursor: Any) -> None:
        """Watch the WAL of each database that the cursor's connection has open."""
        pages = int(pragma(cursor, "wal_autocheckpoint")[0])
        if pages not in (0, NEVER):  # a project may turn them off, and then restore NEVER
            self._pages = pages
        databases = {
            '"{}"'.format(name.replace('"', '""')): file
            for _, name, file in cursor.execute("PRAGMA database_list").fetchall()
        }
        schemas = [s for s in databases if pragma(cursor, f"{s}.journal_mode") == ("wal",)]
        # In this mode, there is no other writer, and there could be no reader.
        is_alone = any(pragma(cursor, f"{s}.locking_mode") == ("exclusive",) for s in schemas)
        if is_alone or not pages:
            schemas = []
        self._wals = [_Wal(s, databases[s], self._limit_size(cursor, s)) for s in schemas]
        pragma(cursor, f"wal_autocheckpoint = {NEVER if schemas else pages and self._pages}")

    def _limit_size(self, cursor: Any, schema: str) -> int:
        frame = FRAME_HEADER + int(pragma(cursor, f"{schema}.page_size")[0])
        limit = WAL_HEADER + (self._pages - 1) * frame
        if not 0 <= pragma(cursor, f"{schema}.journal_size_limit")[0] <= limit:
            pragma(cursor, f"{schema}.journal_size_limit = {limit}")
        return limit

    def after_write(self, connection: Any) -> None:
        """Make the checkpoints that are due. Like SQLite, leave a failed one to the next commit."""
        for wal in self._wals:
            try:
                before, wal.size = wal.size, stat(wal.path).st_size  # noqa: PTH116
            except OSError:
                continue
            if wal.size > wal.limit and wal.size != before:
                with suppress(Database.Error):
                    connection.files.check()
                    _copy(connection.plain_cursor(), wal)


def _copy(cursor: Any, wal: _Wal) -> None:
    checkpoint_file(cursor, wal.database, wal.schema)
    # A WAL restarts only if nobody writes during its checkpoint, so block writers for the rest.
    if wal.size > OVERDUE * wal.limit:
        checkpoint_file(cursor, wal.database, wal.schema, "BEGIN IMMEDIATE")

"""The database file: integrity, vacuum and backup. PostgreSQL has its own tools for these."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from secrets import token_hex

from django.db import connections

from ..exceptions import NotPossible
from ..queue.upkeep.storage import DatabaseFile, storage
from ..sqlite3.restores import mark_as_backup
from ..transactions import in_callers_transaction, yield_to_other_writers
from ..transactions.notifier import database_path
from ..utils.engines import engine_of
from .store import sqlite_file as store

BACKUP_ADVICE = "Back it up with pg_dump, or with a base backup and the archived write-ahead log."

VACUUM_ADVICE = (
    "Autovacuum makes the space of deleted rows available again; `VACUUM FULL mqlite_messages` in "
    "psql returns it to the disk, and blocks everything that uses the table meanwhile."
)

WRONG_FILE = "Run this command with the same settings and environment variables as your site."


def require_file(using: str, advice: str) -> DatabaseFile:
    """Return the facts about the file; raise NotPossible on a server, or if it is missing."""
    if engine_of(connections[using]).uses_http:
        raise NotPossible(
            f"Database {using!r} is on a libSQL server, and this command needs a file. Use the "
            "server's own tools for backups and disk space."
        )
    if (path := database_path(using)) and not path.exists():  # connecting would create it
        raise NotPossible(f"Database {using!r} does not exist: there is no {path}. {WRONG_FILE}")
    facts = storage(using)
    if isinstance(facts, DatabaseFile):
        return facts
    raise NotPossible(f"Database {using!r} is on PostgreSQL and not a file. {advice}")


def find_damage(using: str) -> list[str]:
    """Return SQLite's descriptions of damage to the file. Reads the whole file."""
    return store.find_damage(connections[using])


def unused_bytes(using: str) -> int | None:
    """Return the unused bytes in the pages of the queue's tables; None if SQLite has no dbstat."""
    return store.unused_bytes(connections[using])


def vacuum_incrementally(using: str, progress: Callable[[int], object]) -> int:
    """Release the free pages to the disk in batches; return the number of bytes.

    Each batch is a short write transaction. `progress` is called with the number of bytes so far.
    Raises NotPossible for a file that was not created with auto_vacuum=INCREMENTAL.
    """
    before = require_file(using, VACUUM_ADVICE)
    if not before.incremental:
        raise NotPossible(
            "The free pages of this file can only be returned all at once, because it was not "
            "created with auto_vacuum=INCREMENTAL. `manage.py mqlite vacuum --full` rewrites it "
            "with this mode, and blocks all writers while it runs."
        )
    connection, freed = connections[using], 0
    while True:
        with yield_to_other_writers(using), connection.wrap_database_errors:
            store.vacuum_batch(connection.connection)
        after = require_file(using, VACUUM_ADVICE)
        now_freed = before.size - after.size
        progress(now_freed)
        if now_freed <= freed or after.free == 0:
            return max(now_freed, freed)
        freed = now_freed


def vacuum_fully(using: str) -> int:
    """Rewrite the file without free pages; return the number of bytes by which it shrank.

    All other writers are blocked, and the disk needs space for a second copy and as much again in
    the write-ahead log. Afterwards vacuum_incrementally() is possible.
    """
    before = require_file(using, VACUUM_ADVICE)
    if in_callers_transaction(using) or connections[using].in_atomic_block:
        raise NotPossible("VACUUM cannot run inside a transaction.")
    store.vacuum_all(connections[using])
    return max(0, before.size - storage(using).size)


def back_up(using: str, path: Path, progress: Callable[[int, int], object]) -> int:
    """Copy the database to `path`, which must not exist; return the size of the copy.

    Uses SQLite's backup API, which blocks neither readers nor writers. The copy is checked, and it
    gets its name only when it is complete. `progress` is called with the number of copied pages and
    the total number of pages. Raises NotPossible.
    """
    try:
        return _back_up(using, path, progress)
    except OSError as error:
        raise NotPossible(f"Cannot write a backup to {path}: {error.strerror}.") from error


def _back_up(using: str, path: Path, progress: Callable[[int, int], object]) -> int:
    location = require_file(using, BACKUP_ADVICE).location
    if not connections[using].introspection.table_names():
        raise NotPossible(f"Database {using!r} at {location} has no tables. {WRONG_FILE}")
    if path.exists():
        raise _exists(path)
    if not path.parent.is_dir():
        raise NotPossible(f"Cannot write a backup to {path}: there is no directory {path.parent}.")
    if in_callers_transaction(using) or connections[using].in_atomic_block:
        raise NotPossible("A backup cannot be made inside a transaction.")
    # The name is unique, so that two backups to the same path do not write to one file.
    partial = path.with_name(f"{path.name}.{os.getpid()}-{token_hex(4)}.partial")
    partial.touch(0o600, exist_ok=False)  # SQLite gives its journal and its WAL the same mode
    try:
        damage = _copy(using, partial, progress)
        if damage:
            raise NotPossible(f"The copy is damaged and was deleted: {damage[0]}")
        _rename(partial, path)
    finally:
        for name in (partial.name, f"{partial.name}-wal", f"{partial.name}-shm"):
            partial.with_name(name).unlink(missing_ok=True)
    return path.stat().st_size


def _copy(using: str, path: Path, progress: Callable[[int, int], object]) -> list[str]:
    connection = connections[using]
    connection.ensure_connection()
    connect = connection.Database.connect  # type: ignore[attr-defined]
    with connection.wrap_database_errors, closing(connect(path)) as copy:
        damage = store.back_up(connection.connection, copy, progress)
        if not damage:
            mark_as_backup(copy)
        return damage


def _rename(partial: Path, path: Path) -> None:
    """Rename with a hard link, which, unlike rename(), does not replace an existing file."""
    try:
        path.hardlink_to(partial)
    except FileExistsError:
        raise _exists(path) from None
    except OSError:  # a file system without hard links
        if path.exists():
            raise _exists(path) from None
        partial.rename(path)


def _exists(path: Path) -> NotPossible:
    return NotPossible(f"{path} exists: a backup does not overwrite files. Choose another path.")

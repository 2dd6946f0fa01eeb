"""Move the queue from SQLite to PostgreSQL."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from django.db import (
    DEFAULT_DB_ALIAS,
    DatabaseError,
    DataError,
    IntegrityError,
    connections,
    transaction,
)
from django.db.backends.base.base import BaseDatabaseWrapper

from ..exceptions import MoveUnfinished, NotPossible
from ..extensions import extensions, optional_apps
from ..queue.workers import live_workers
from ..routers import APP_LABEL
from ..store import for_connection
from ..store.base.rules import RUNTIME_PREFIX
from ..transactions import write_transaction
from ..transactions.schema_check import check_schema, needs_migration, schema_differences
from ..utils.engines import engine_of
from .store import move as store
from .store.move import Row, Table


class Move:
    """A move of all queues, messages, subscriptions, schedules and keys between two aliases.

    Raises NotPossible unless the source is SQLite and the target PostgreSQL, both are migrated, and
    neither has a live worker. The tables of optional apps move too, if those are installed.
    """

    def __init__(self, source: str, target: str) -> None:
        for alias in (source, target):
            if alias not in connections:
                raise NotPossible(f"There is no database {alias!r}: add it to DATABASES.")
        self._source = connections[source]
        self._target = connections[target]
        if (self._source.vendor, self._target.vendor) != ("sqlite", "postgresql"):
            raise NotPossible(
                f"Cannot move from {source!r} ({self._source.display_name}) to {target!r} "
                f"({self._target.display_name}): the queue moves from SQLite to PostgreSQL."
            )
        if engine_of(self._source).is_remote:
            raise NotPossible(
                f"Database {source!r} is on a libSQL server, and this command needs a file, which "
                "it can keep locked. Load a dump of the server into a file, and move from that."
            )
        _check_ready(self._source)
        _check_ready(self._target)
        _check_nothing_is_left(self._source)
        self._tables = store.tables(self._target, _tables_of_apps())

    def counts(self) -> dict[str, int]:
        """Return the number of rows in each table of the source."""
        return {table.name: table.count(self._source) for table in self._tables}

    def run(self, on_progress: Callable[[int], None] = lambda rows: None) -> dict[str, int]:
        """Copy and verify every row; return the counts. The source is locked, but never changed.

        Repeating the call continues an interrupted move, and verifies a finished one. Raises
        NotPossible if the target has data of its own, or cannot store a value.
        """
        with write_transaction(self._source.alias):
            newest = store.UNFINISHED_MOVE.integer(self._target)
            if newest is None and self._first_difference() is None and self._has_same_ids:
                return self.counts()
            self._check_target_is_unused(newest)
            store.begin_move(self._target, newest=_newest_id(self._source))
            self._copy(on_progress)
            if table := self._first_difference():
                raise NotPossible(
                    f"The copy of {table} differs from the original. Stop everything that uses "
                    f"database {self._target.alias!r}, and run the command again."
                )
            store.END_MOVE.run(self._target)
            return self.counts()

    @property
    def _has_same_ids(self) -> bool:
        return _newest_id(self._source) == _newest_id(self._target)

    def _check_target_is_unused(self, newest: int | None) -> None:
        """Raise NotPossible if the move would delete rows that no earlier attempt has written."""
        refusal = f"Cannot move to database {self._target.alias!r}"
        if _newest_id(self._target) > (newest or 0):
            raise NotPossible(
                f"{refusal}: it has been used, or an earlier move has finished and one of the "
                "databases has changed since. Two queues cannot be merged."
            )
        for table in self._tables if newest is None else ():
            keys = table.keys(self._target)
            if table.name == "mqlite_meta":  # its other rows are not the project's data
                keys = {key for key in keys if key[0].startswith(RUNTIME_PREFIX)}
            if keys and (extra := keys - table.keys(self._source)):
                raise NotPossible(
                    f"{refusal}: {min(extra)[0]!r} is in its table {table.name}, but not in "
                    f"database {self._source.alias!r}. Delete it, or create it in both."
                )

    def _copy(self, on_progress: Callable[[int], None]) -> None:
        copied = 0
        for table in self._tables:
            after: Row = ()
            for batch in table.batches(self._source):
                if not table.is_copied(self._target, after, batch):
                    self._write(table, after, batch)
                after = table.key_of(batch[-1])
                copied += len(batch)
                on_progress(copied)
            self._write(table, after, [])  # rows that were deleted since an earlier attempt
            table.analyze(self._target)

    def _write(self, table: Table, after: Row, batch: Sequence[Row]) -> None:
        """Write the batch in one transaction; if it is refused, halve it to find the row."""
        try:
            with transaction.atomic(self._target.alias):
                store.LOCK_MESSAGES.run(self._target)
                self._check_target_is_unused(_newest_id(self._source))
                table.replace_after(self._target, after, batch)
        except DatabaseError as error:
            if not (batch and _is_bad_value(error)):
                raise
            if len(batch) == 1:
                reason = str(error).partition("\n")[0]  # the other lines may quote a body
                raise NotPossible(
                    f"PostgreSQL cannot store row {batch[0][0]!r} of {table.name}: {reason}. "
                    "Change or delete the row, and run the command again."
                ) from None
            half = len(batch) // 2
            self._write(table, after, batch[:half])
            self._write(table, table.key_of(batch[half - 1]), batch[half:])

    def _first_difference(self) -> str | None:
        """Return the name of the first table whose copy differs in count or hash, or None."""
        for table in self._tables:
            if table.count(self._source) != table.count(self._target):
                return table.name
            after: Row = ()
            for batch in table.batches(self._source):
                if not table.is_copied(self._target, after, batch):
                    return table.name
                after = table.key_of(batch[-1])
        return None


def _tables_of_apps() -> dict[str, tuple[str, ...]]:
    return {name: key for app in extensions.values() for name, key in app.tables.items()}


APP_TABLES = {
    "mqlite_steps": ("steps of workflows or batches", "workflows"),
    "mqlite_celery": ("results or chords of Celery tasks", "celery"),
}


def _check_nothing_is_left(source: BaseDatabaseWrapper) -> None:
    """Raise NotPossible if runs would arrive without their steps, or chords without their count."""
    left = set(source.introspection.table_names()) - set(_tables_of_apps())
    for name, (contents, app) in APP_TABLES.items():
        if name in left and Table(name=name, key=(), types={}).count(source):
            raise NotPossible(
                f"Database {source.alias!r} has {contents}, which would be left behind: add "
                f"django_mqlite.{app} to INSTALLED_APPS, and run the command again."
            )


def _is_bad_value(error: DatabaseError) -> bool:
    too_large_for_an_index = getattr(error.__cause__, "sqlstate", None) == "54000"
    return isinstance(error, DataError | IntegrityError) or too_large_for_an_index


def _newest_id(connection: BaseDatabaseWrapper) -> int:
    return for_connection(connection).lookup.newest_id()


def _check_ready(connection: BaseDatabaseWrapper) -> None:
    alias = connection.alias
    tables = set(connection.introspection.table_names())
    if "mqlite_meta" not in tables or needs_migration(connection):
        raise _not_migrated(alias, APP_LABEL)
    for label, app in optional_apps().items():
        if not tables.issuperset(app.tables):
            raise _not_migrated(alias, label)
    with suppress(MoveUnfinished):
        check_schema(connection)
    for difference in schema_differences(connection):
        raise NotPossible(f"The schema of database {alias!r} has been changed: {difference}.")
    for worker in live_workers(alias):
        raise NotPossible(
            f"Worker {worker.worker} uses database {alias!r}: stop all workers, reapers and "
            "brokers first. One that was killed counts as running for a minute."
        )


def _not_migrated(alias: str, label: str) -> NotPossible:
    problem = f"Database {alias!r} does not have the current tables of {label}"
    if alias == DEFAULT_DB_ALIAS:
        return NotPossible(f"{problem}: run `manage.py migrate`, and check your routers.")
    return NotPossible(
        f"{problem}: run `manage.py migrate {label} --database {alias}`. Do not omit the app "
        "label, or your own data migrations may run again on the default database."
    )

"""The checks of the whole project: its databases, its disk, and its mail to the admins."""

import logging
from collections.abc import Iterator
from contextlib import suppress

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections, router
from django.utils.translation import gettext as _

from ...conf import get_settings
from ...logs import mail_handlers
from ...queue.support.base import get_model
from ...queue.upkeep.copies import refusal
from ...queue.upkeep.storage import (
    DatabaseFile,
    DatabaseServer,
    disk_free,
    has_litestream,
    oldest_transaction,
    wal_bytes,
)
from ...queue.workers import LIVE_WITHIN_MS, live_workers
from ...routers import PIN_DATABASE, undecided_aliases
from ...sqlite3.mounts import MOUNT_THE_DIRECTORY, describe_mount
from ...sqlite3.options import asks_for_wal
from ...store import for_connection
from ...transactions import beside_callers_transaction, ids
from ...transactions.notifier import database_path, mounted_file
from ...transactions.schema_check import has_current_tables
from ...types import UNFINISHED
from ...utils import database_advice
from ...utils.formatting import format_duration
from .survey import Survey, Symptom

LARGE_WAL = 128 * 1024 * 1024
"""Bytes: twice sqlite_options()'s `journal_size_limit`, to which checkpoints truncate the log."""

LOW_DISK = 100 * 1024 * 1024
"""Bytes: with less space, a busy project may fill the disk within minutes."""

LONG_TRANSACTION = 600
"""Seconds: vacuum removes nothing that was deleted since the transaction began."""

LARGE_FILE, FREE_PAGES_RATIO = 64 * 1024 * 1024, 0.25
MANY_DEAD_ROWS, DEAD_ROWS_RATIO = 100_000, 0.5
"""Below these sizes, unused space costs too little to be worth a warning."""

CONNECTIONS_RATIO = 0.9

PROBE_TIMEOUT = 0.5
"""Seconds that the check waits for SQLite's write lock."""

LITESTREAM_ADVICE = (
    "Litestream controls the checkpoints of this file, and by default lets the log grow to about "
    "500 MB. To truncate it earlier, set `truncate-page-n: 20000` for this database in "
    "litestream.yml. If it keeps growing, check Litestream's output."
)


def copied_database(survey: Survey) -> Iterator[Symptom]:
    if copy := refusal(survey.using):
        advice = _(
            "If processes of one site differ in the database's address and in SECRET_KEY or DEBUG, "
            "set MQLITE['REFUSE_COPIES'] to False."
        )
        yield Symptom(str(copy), advice)


def sequence_behind(survey: Survey) -> Iterator[Symptom]:
    if lag := ids.find_lag(survey.connection, thorough=survey.database is not None):
        text = _("New work gets ids that are too low: %(lag)s.")
        yield Symptom(text % {"lag": lag}, ids.ADVICE)


def full_disk(survey: Survey) -> Iterator[Symptom]:
    if (free := disk_free(survey.using)) is not None and free < LOW_DISK:
        text = _("The disk of the database has only %(bytes)s bytes left.") % {"bytes": f"{free:,}"}
        yield Symptom(text, _("Free disk space: a full disk makes every enqueue fail."))


def large_wal(survey: Survey) -> Iterator[Symptom]:
    if (size := wal_bytes(survey.using) or 0) > LARGE_WAL:
        text = _("The write-ahead log is %(bytes)s bytes long.") % {"bytes": f"{size:,}"}
        advice = _(
            "A long read transaction prevents checkpoints: end long transactions and close unused "
            "shells."
        )
        yield Symptom(text, LITESTREAM_ADVICE if has_litestream(survey.using) else advice)


def file_is_mounted(survey: Survey) -> Iterator[Symptom]:
    if path := mounted_file(survey.using):
        is_wal = asks_for_wal(survey.connection.settings_dict["OPTIONS"])
        yield Symptom(describe_mount(path, is_wal=is_wal), MOUNT_THE_DIRECTORY)


def long_transaction(survey: Survey) -> Iterator[Symptom]:
    if (age := oldest_transaction(survey.using) or 0) > LONG_TRANSACTION:
        text = _(
            "A transaction has been open for %(time)s: vacuum cannot remove rows that were "
            "deleted since."
        )
        advice = _("Find it in pg_stat_activity by xact_start, or in pg_prepared_xacts; end it.")
        yield survey.symptom(text, advice, time=format_duration(age * 1000))


def no_alert_mail(survey: Survey) -> Iterator[Symptom]:
    text, logger = "Alerts will not be mailed, because", logging.getLogger("django_mqlite.health")
    if not settings.ADMINS:
        yield Symptom(f"{text} ADMINS is empty.", "In production, set ADMINS and SERVER_EMAIL.")
    levels = [handler.level for handler in mail_handlers(logger.name)]
    has_handler = min(levels) <= logging.ERROR if levels else mail_handlers("django")
    if not has_handler or logger.getEffectiveLevel() > logging.ERROR:
        advice = f"Give the logger {logger.name!r} such a log handler, and let both accept ERROR."
        yield Symptom(f"{text} LOGGING passes them to no AdminEmailHandler.", advice)


def free_pages(survey: Survey) -> Iterator[Symptom]:
    if not isinstance(file := survey.database, DatabaseFile) or file.address:
        return
    if file.size > LARGE_FILE and file.free > file.size * FREE_PAGES_RATIO:
        command = "vacuum`" if file.incremental else "vacuum --full` (blocks writers)"
        advice = f"SQLite reuses them. If you need the disk space: `manage.py mqlite {command}."
        yield Symptom(f"{file.free:,} of {file.size:,} bytes are free pages.", advice)


def small_disk(survey: Survey) -> Iterator[Symptom]:
    file, free = survey.database, disk_free(survey.using)
    if file and free is not None and free < file.size:
        text = f"The disk has {free:,} bytes left; the file has {file.size:,} bytes."
        yield Symptom(text, "Free disk space: a backup or a full vacuum needs as much as the file.")


def no_autovacuum(survey: Survey) -> Iterator[Symptom]:
    if isinstance(survey.database, DatabaseServer) and not survey.database.facts.autovacuum:
        text = "The server runs without autovacuum: the space of deleted rows is not reused."
        yield Symptom(text, "Turn autovacuum on, or run VACUUM mqlite_messages every few minutes.")


def dead_rows(survey: Survey) -> Iterator[Symptom]:
    if not isinstance(server := survey.database, DatabaseServer):
        return
    if server.facts.dead_rows > MANY_DEAD_ROWS and server.dead_ratio > DEAD_ROWS_RATIO:
        yield Symptom(
            f"{server.dead_ratio:.0%} of the rows of mqlite_messages are dead "
            f"({server.facts.dead_rows:,}), so workers read more pages than they need.",
            "Look for long transactions and for autovacuum in the server's log; "
            "`VACUUM mqlite_messages` removes dead rows now.",
        )


def few_connections(survey: Survey) -> Iterator[Symptom]:
    facts = survey.database.facts if isinstance(survey.database, DatabaseServer) else None
    if facts is None:
        return
    used, limit = facts.limited_connections, facts.connection_limit
    if facts.connections > facts.max_connections * CONNECTIONS_RATIO:
        text = f"{facts.connections} of {facts.max_connections} connections are in use."
        yield Symptom(text, "Use fewer worker threads, a pooler, or a larger max_connections.")
    elif limit is not None and used > limit * CONNECTIONS_RATIO:
        text = f"{used} of {limit} connections of the {facts.limited_by} are in use."
        yield Symptom(text, "Use fewer worker threads, a pooler, or a larger CONNECTION LIMIT.")


def stranded_work(survey: Survey) -> Iterator[Symptom]:
    for alias in _aliases(survey):
        if alias != survey.using and _has_stranded_work(alias):
            yield Symptom(
                f"Database {alias!r} has unfinished work, but no live worker.",
                f"Run that work with `manage.py runworker --database {alias}`. {PIN_DATABASE}",
            )


def _aliases(survey: Survey) -> list[str]:
    """Only `doctor` searches after the routing is corrected: a probe must not wait for others."""
    with suppress(ImproperlyConfigured):  # the system checks report invalid settings
        if router.routers and not get_settings().workers_per_database:
            return list(connections) if survey.database else undecided_aliases()
    return []


def _has_stranded_work(alias: str) -> bool:
    with suppress(Error, ImproperlyConfigured):  # the queue may have nothing to do with it
        if (path := database_path(alias)) and not path.exists():  # connecting would create it
            return False
        if has_current_tables(connections[alias]) and not live_workers(alias):
            messages = get_model("Message").unscoped.using(alias)
            return any(messages.filter(state=state).exists() for state in UNFINISHED)
    return False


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
    hint, cause = database_advice.advice(error), database_advice.summary(error).rstrip(".")
    return Symptom(f"{text}: {cause}.", f"{hint[0].upper()}{hint[1:]}.")

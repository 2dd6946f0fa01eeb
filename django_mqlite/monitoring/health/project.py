"""The checks of the whole project: its database, its disk, and its mail to the admins."""

import logging
from collections.abc import Iterator

import django
from django.conf import settings
from django.utils.translation import gettext as _

from ...logs import mail_handlers
from ...queue.upkeep.copies import refusal
from ...queue.upkeep.storage import (
    DatabaseFile,
    DatabaseServer,
    disk_free,
    has_litestream,
    oldest_transaction,
    wal_bytes,
)
from ...sqlite3.mounts import MOUNT_THE_DIRECTORY, describe_mount
from ...sqlite3.options import asks_for_wal
from ...transactions import ids
from ...transactions.notifier import mounted_file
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
    if django.VERSION < (6,) and any(isinstance(admin, str) for admin in settings.ADMINS):
        yield Symptom(f"{text} ADMINS has a bare address.", "Django 5.2 needs (name, address).")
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

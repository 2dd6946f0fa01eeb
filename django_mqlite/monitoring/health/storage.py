"""The problems of the database: a full disk, a large write-ahead log, and old transactions."""

from collections.abc import Iterator

from django.utils.translation import gettext as _

from ...queue.upkeep.storage import disk_free, oldest_transaction, wal_bytes
from ...utils.formatting import format_duration
from .problems import LOW_DISK_SPACE, OLD_TRANSACTION, WAL_TOO_LARGE, Problem

LARGE_WAL = 128 * 1024 * 1024
"""Bytes: twice sqlite_options()'s `journal_size_limit`, to which checkpoints truncate the log."""

LOW_DISK = 100 * 1024 * 1024
"""Bytes: with less space, a busy project may fill the disk within minutes."""

LONG_TRANSACTION = 600
"""Seconds: vacuum removes nothing that was deleted since the transaction began."""


def storage_problems(using: str) -> Iterator[Problem]:
    if (free := disk_free(using)) is not None and free < LOW_DISK:
        text = _("The disk of the database has only %(bytes)s bytes left.") % {"bytes": f"{free:,}"}
        advice = _("Free disk space: a full disk makes every enqueue fail.")
        yield Problem(code=LOW_DISK_SPACE, text=text, advice=advice)
    if (size := wal_bytes(using) or 0) > LARGE_WAL:
        text = _("The write-ahead log is %(bytes)s bytes long.") % {"bytes": f"{size:,}"}
        advice = _(
            "A long read transaction prevents checkpoints: end long transactions and close unused "
            "shells."
        )
        yield Problem(code=WAL_TOO_LARGE, text=text, advice=advice)
    if (age := oldest_transaction(using) or 0) > LONG_TRANSACTION:
        text = _(
            "A transaction has been open for %(time)s: vacuum cannot remove messages that were "
            "deleted since."
        ) % {"time": format_duration(age * 1000)}
        advice = _("Find it in pg_stat_activity by xact_start, or in pg_prepared_xacts; end it.")
        yield Problem(code=OLD_TRANSACTION, text=text, advice=advice)

"""Commands that maintain the database: backup, vacuum, move, clear-copy and adopt-copy."""

from argparse import ArgumentParser
from functools import partial
from pathlib import Path

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS

from django_mqlite.models import AccessKey, Message
from django_mqlite.monitoring.statistics.queues import bounded_stats
from django_mqlite.operations.database_file import (
    BACKUP_ADVICE,
    VACUUM_ADVICE,
    back_up,
    require_file,
    vacuum_fully,
    vacuum_incrementally,
)
from django_mqlite.operations.move import Move
from django_mqlite.queue.upkeep.copies import (
    adopt_copy,
    check_clearable,
    clear_copy,
    is_idle_original,
    needs_adoption,
)
from django_mqlite.queue.upkeep.fingerprints import location_of
from django_mqlite.routers import queue_alias
from django_mqlite.types import UNFINISHED

from ..terminal.arguments import Options, Subcommand, add_yes
from ..terminal.output import Output, cell, plural


def _add_backup_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("path", type=Path, metavar="PATH", help="a file that does not exist yet")


def _backup(options: Options, output: Output) -> None:
    using, path = options["database"] or queue_alias(), options["path"]
    if using != DEFAULT_DB_ALIAS and not options["database"]:
        raise CommandError(
            "Nothing was written, because a backup has only one database, and the queue is in a "
            f"second one. Pass --database {using} for the queue, and back up your own rows "
            "separately: on SQLite, with --database default."
        )
    size = require_file(using, BACKUP_ADVICE).size
    with output.progress("bytes", size) as update:
        written = back_up(using, path, lambda done, total: update(size * done // (total or 1)))
    output.answer(
        {"path": str(path), "bytes": written}, f"{cell(path)} written: {written:,} bytes."
    )


def _add_vacuum_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--full",
        action="store_true",
        help="rewrite the file: needs as much free disk space as the file, and blocks writers",
    )
    add_yes(parser)


def _vacuum(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    before = require_file(using, VACUUM_ADVICE)
    if options["full"]:
        question = (
            f"Rewrite the file of {before.size:,} bytes? All writers are blocked meanwhile, and "
            "the disk needs space for a second copy."
        )
        output.confirm(question, options)
        freed = vacuum_fully(using)
    else:
        with output.progress("bytes", before.free) as update:
            freed = vacuum_incrementally(using, update)
    output.answer(
        {"bytes_before": before.size, "bytes_freed": freed, "full": options["full"]},
        f"{freed:,} of {before.size:,} bytes freed.",
    )


def _add_move_arguments(parser: ArgumentParser) -> None:
    add = partial(parser.add_argument, metavar="ALIAS")
    add("--from", dest="source", help="alias of the SQLite database (default: --database)")
    add("--to", dest="target", required=True, help="alias of the PostgreSQL database")


def _move(options: Options, output: Output) -> None:
    source, target = options["source"] or options["database"] or queue_alias(), options["target"]
    move = Move(source, target)
    with output.progress("rows", sum(move.counts().values())) as update:
        counts = move.run(update)
    text = [
        *(f"{table}: {count:,}" for table, count in counts.items()),
        f"All rows of the queue are in {target!r}, verified by counts and hashes.",
        f"{source!r} is unchanged. Never start a worker on it: it would run the same tasks again.",
    ]
    output.answer({"from": source, "to": target, "rows": counts}, "\n".join(text))


def _add_clear_arguments(parser: ArgumentParser) -> None:
    text = "also clear a copy that cannot be told from the original"
    parser.add_argument("--force", action="store_true", help=text)
    add_yes(parser)


def _clear(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    address, count = location_of(using).address, Message.unscoped.using(using).count()
    has_rows = count or AccessKey.objects.using(using).exists()
    if not (options["force"] or has_rows) and is_idle_original(using):  # as after an earlier call
        text = f"{cell(address)} does not count as a copy, and has nothing to delete."
        output.answer({"location": address, "deleted": 0}, text)
        return
    check_clearable(using, force=options["force"])
    question = (
        f"Delete {plural(count, output.noun)}, all access keys and all schedules created at run "
        f"time from {cell(address)}? This is permanent."
    )
    output.confirm(question, options)
    deleted = clear_copy(using, force=options["force"])
    output.answer(
        {"location": address, "deleted": deleted},
        f"{plural(deleted, output.noun)} deleted from {cell(address)}. Workers can start.",
    )


def _adopt(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    address, is_copy = location_of(using).address, needs_adoption(using)
    if is_copy:
        count = sum(stats.counts[state] for stats in bounded_stats(using) for state in UNFINISHED)
        question = (
            f"Let workers run {plural(count, f'unfinished {output.noun}')} and the schedules in "
            f"{cell(address)}? They run twice if the original is still in use."
        )
        output.confirm(question, options)
        adopt_copy(using)
    result = "adopted" if is_copy else "does not count as a copy"
    output.answer(
        {"location": address, "adopted": is_copy}, f"{cell(address)} {result}. Workers can start."
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("backup", "Copy a SQLite database to a new file during use.",
        _backup, _add_backup_arguments, "mqlite backup queue-backup.sqlite3", needs_migrate=False),
    Subcommand("vacuum", "Return free pages of a SQLite file to the disk, or rewrite it.",
        _vacuum, _add_vacuum_arguments, "mqlite vacuum --full"),
    Subcommand("move", "Copy all queues and their work from SQLite to PostgreSQL, and verify them.",
        _move, _add_move_arguments, "mqlite move --from sqlite --to default",
        needs_migrate=False),
    Subcommand("clear-copy", "Delete the original's work from a copy of the database, permanently.",
        _clear, _add_clear_arguments, "mqlite clear-copy"),
    Subcommand("adopt-copy", "Let workers run the work in a database that replaces its original.",
        _adopt, add_yes, "mqlite adopt-copy"),
)
# fmt: on

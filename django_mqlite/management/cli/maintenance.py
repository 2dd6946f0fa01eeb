"""Commands that maintain the database: backup, vacuum and move."""

from argparse import ArgumentParser
from functools import partial
from pathlib import Path

from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS

from django_mqlite.operations.database_file import (
    BACKUP_ADVICE,
    VACUUM_ADVICE,
    back_up,
    require_file,
    vacuum_fully,
    vacuum_incrementally,
)
from django_mqlite.operations.move import Move
from django_mqlite.routers import queue_alias

from ..terminal.arguments import Options, Subcommand, add_yes
from ..terminal.output import Output, cell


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


# fmt: off
SUBCOMMANDS = (
    Subcommand("backup", "Copy a SQLite database to a new file during use.",
        _backup, _add_backup_arguments, "mqlite backup queue-backup.sqlite3", needs_migrate=False),
    Subcommand("vacuum", "Return free pages of a SQLite file to the disk, or rewrite it.",
        _vacuum, _add_vacuum_arguments, "mqlite vacuum --full"),
    Subcommand("move", "Copy all queues and their work from SQLite to PostgreSQL, and verify them.",
        _move, _add_move_arguments, "mqlite move --from sqlite --to default",
        needs_migrate=False),
)
# fmt: on

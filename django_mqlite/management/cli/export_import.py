"""Commands that write dead letters as JSON Lines and read them again: export and import."""

from argparse import ArgumentParser
from dataclasses import replace
from typing import TextIO

from django.core.management.base import CommandError

from django_mqlite.models import DeadLetter
from django_mqlite.operations.export_import import Import, export_dead_letters

from ..terminal.arguments import Options, Subcommand
from ..terminal.input import (
    add_encoding,
    filled_lines,
    naming_line,
    open_text,
    parse_json_line,
    read_lines,
)
from ..terminal.output import Output, as_command_error, plural
from .dead_letters import add_selection, check_selection, selected_letters
from .selection import scope, with_task_path


def _export(options: Options, output: Output) -> None:
    check_selection(options)
    matching = selected_letters(with_task_path(options), output)
    json_lines, count = replace(output, as_json=True), 0
    for document in export_dead_letters(matching, limit=options["limit"]):
        json_lines.line(document, "")
        count += 1
    # Choosing the project's words imports its modules, which may print into the export.
    output.note(f"{plural(count, 'failure')}{scope(options, 'queue')} exported.")


def _add_import_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("file", metavar="FILE", help="output of `mqlite export`; - reads stdin")
    add("--into", metavar="QUEUE", help="import into this queue (default: the queue of each line)")
    add("--reset-age", action="store_true", help="restart their age, for FAILED_MAX_AGE")
    text = "accept Celery tasks in formats such as pickle, which can run code when retried"
    add("--allow-opaque", action="store_true", help=text)
    add_encoding(parser)


def _import(options: Options, output: Output) -> None:
    using = DeadLetter.objects.db_manager(options["database"]).database
    importing = Import(
        using,
        into=options["into"],
        reset_age=options["reset_age"],
        allow_opaque=options["allow_opaque"],
    )
    with open_text(options["file"], options["encoding"]) as text:
        for number, line in filled_lines(read_lines(text)):
            with naming_line(number, "Nothing was imported."):
                importing.check(parse_json_line(line))
        _store(importing, text, output)
    summary = f"{plural(importing.stored, output.dead_letter)} imported."
    if importing.skipped:
        summary += f"\nSkipped because their queue already has them: {importing.skipped:,}"
    output.answer({"imported": importing.stored, "skipped": importing.skipped}, summary)


def _store(importing: Import, text: TextIO, output: Output) -> None:
    total = importing.pending
    documents = (parse_json_line(line) for _, line in filled_lines(read_lines(text)))
    try:
        with (
            as_command_error(TypeError, ValueError),
            output.progress(f"{output.dead_letter}s", total) as show,
        ):
            importing.store(documents, show)
    except CommandError as error:
        raise CommandError(
            f"{error} {importing.stored:,} of {total:,} {output.dead_letter}s were imported. "
            "Run the command again to import the others."
        ) from error


# fmt: off
SUBCOMMANDS = (
    Subcommand("export", "Print the failed tasks of a queue as JSON Lines.",
        _export, add_selection, "mqlite export orders --error-class KeyError"),
    Subcommand("import", "Import failed tasks from an export.",
        _import, _add_import_arguments, "mqlite import failed.jsonl --into orders"),
)
# fmt: on

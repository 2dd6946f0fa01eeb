"""Commands for dead letters: retry, which is also named redrive, purge, export and import."""

from argparse import ArgumentParser
from dataclasses import replace
from typing import TextIO

from django.core.management.base import CommandError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Count, QuerySet

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.inspection.delays import delay_warnings, unserved_warnings
from django_mqlite.operations.bulk import DEAD, DISCARDED, Selection, select
from django_mqlite.operations.changes import PURGE
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.operations.export_import import Import, export_dead_letters
from django_mqlite.queue.support.conditions import HasId, among
from django_mqlite.queue.support.task_names import searched_tasks
from django_mqlite.types import UNFINISHED, BulkCount, State

from ..terminal.arguments import IDS, Options, Subcommand, add_yes, count, rate, sequence_numbers
from ..terminal.input import (
    add_encoding,
    filled_lines,
    naming_line,
    open_text,
    parse_json_line,
    read_lines,
)
from ..terminal.output import Output, as_command_error, plural, require_terminal
from .selection import (
    COLUMNS,
    FILTERS,
    OF_CALLS,
    add_filters,
    given,
    kept_lines,
    scope,
    selected,
    with_task_path,
)

SELECTIONS = ("ids", "limit", *(name for name in FILTERS if name != "state"))


def _add_selection(parser: ArgumentParser) -> None:
    """Add QUEUE, and the options that select dead letters."""
    add_filters(parser)
    parser.add_argument("--id", dest="ids", nargs="+", action="extend", metavar="ID", help=IDS)
    parser.add_argument("--limit", type=count, metavar="N", help="at most N, oldest first")


def _check_selection(options: Options) -> None:
    """Raise CommandError if --id is combined with another selection."""
    for flag in given(options, *SELECTIONS[1:], "all") if options["ids"] else ():
        raise CommandError(f"--id and {flag} cannot be combined: pass only one of them.")


def _add_redrive_arguments(parser: ArgumentParser) -> None:
    _add_selection(parser)
    parser.add_argument("--into", metavar="QUEUE", help="move them to another queue, with new ids")
    parser.add_argument("--rate", type=rate, metavar="N", help="spread the attempts: N per second")
    parser.add_argument(
        "--force", action="store_true", help="include children whose run has moved on"
    )
    add_yes(parser)


def _redrive(options: Options, output: Output) -> None:
    _check_selection(options)
    queue, into = options["queue"], options["into"]
    if not given(options, "queue", "ids", "since", *OF_CALLS):
        text = "Nothing is selected: pass a QUEUE, --id, or a filter such as --task or --since."
        raise CommandError(text, returncode=2)
    options = with_task_path(options)
    letters = DeadLetter.objects.db_manager(options["database"])
    if queue and not Queue.objects.using(letters.database).filter(name=queue):
        _refuse_id_or_task(queue, letters.connection)
    matching = _selected_letters(options, output)
    is_forced = options["force"] or (bool(options["ids"]) and matching.count() == 1)
    if is_forced and not options["force"]:
        _check_resumable(matching)
    retry = retrying(
        letters.database,
        into=into,
        rate=options["rate"],
        force=is_forced,
        discarded=bool(options["ids"] or options["reason"]),
    )
    selection = select(matching, retry, options["limit"])
    ids = selection.confirmed
    advice = "" if is_forced else "\n".join(workflow_hooks().retry_advice(letters.database, ids))
    redriven = _retry_confirmed(selection, options, output)
    _answer_bulk(options, "redriven", redriven, output)
    notes = [_left_alone(len(redriven.discarded), output), advice]
    if redriven:
        waiting = among(Message.objects.using(matching.db).filter(state__in=UNFINISHED), ids)
        queues = (
            [into or queue] if into or queue else waiting.values_list("queue", flat=True).distinct()
        )
        notes += unserved_warnings(letters.database, queues)
        notes += delay_warnings(letters.database, {*ids} - {*redriven.kept})
    for note in filter(None, notes):
        output.note(note)


def _check_resumable(letters: QuerySet[Message]) -> None:
    for refusal in filter(None, map(workflow_hooks().retry_refusal, letters.defer("body"))):
        raise CommandError(f"{refusal} If its code has changed, pass --force.")


def _left_alone(discarded: int, output: Output) -> str:
    text = f"{plural(discarded, f'discarded {output.noun}')} left alone."
    return f"{text} To run discarded work, pass --id or --reason {DISCARDED}." if discarded else ""


def _retry_confirmed(selection: Selection, options: Options, output: Output) -> BulkCount:
    """Retry a selection at once, and a whole queue after a question."""
    answer = {**options, "yes": options["yes"] or given(options, *SELECTIONS)}
    require_terminal(answer)
    question = _retry_question(len(selection.ids), options, output)
    return output.apply_confirmed(selection, question, f"{output.dead_letter}s", answer)


def _retry_question(count: int, options: Options, output: Output) -> str:
    queue, into, noun = options["queue"], options["into"], output.dead_letter
    which = f"the only {noun}" if count == 1 else f"all {count:,} {noun}s"
    where = f" of queue {queue}" + (f" into queue {into}" if into else "")
    return f"{output.worded('Retry', 'Redrive')} {which}{where}?"


def _refuse_id_or_task(queue: str, connection: BaseDatabaseWrapper) -> None:
    """Raise CommandError if the name of an unknown queue is an id or a task."""
    if (id := queue.removeprefix("#")).isdecimal():
        raise CommandError(f"There is no queue {queue!r}. To select #{id}, pass --id {id}.")
    if searched_tasks(connection, queue).paths:
        raise CommandError(f"There is no queue {queue!r}. To select a task, pass --task {queue}.")


def _add_purge_arguments(parser: ArgumentParser) -> None:
    _add_selection(parser)
    parser.add_argument(
        "--all", action="store_true", default=None, help="all failed tasks of the queue"
    )
    add_yes(parser)


def _purge(options: Options, output: Output) -> None:
    _check_purge_selection(options, output.dead_letter)
    require_terminal(options)
    options = with_task_path(options)
    selection = select(_selected_letters(options, output), PURGE, options["limit"])
    which = plural(len(selection.confirmed), output.dead_letter) + scope(options)
    question = f"Delete {which}? This is permanent."
    purged = output.apply_confirmed(selection, question, f"{output.dead_letter}s", options)
    _answer_bulk(options, "purged", purged, output)


def _check_purge_selection(options: Options, noun: str) -> None:
    _check_selection(options)
    # A script's variable may be unset.
    if not given(options, "queue", *COLUMNS, "label", "argument"):
        flags = "--group, --limit-key, --correlation-id, --label or --argument"
        raise CommandError(f"Pass a QUEUE, or else {flags}.", returncode=2)
    if not given(options, *SELECTIONS, "all"):
        raise CommandError(
            "Nothing is selected: pass --id, --limit, a filter such as --older-than, or --all."
        )
    if options["all"] and given(options, *SELECTIONS):
        raise CommandError(f"--all selects every {noun}: do not combine it with another selection.")


def _selected_letters(options: Options, output: Output) -> QuerySet[Message]:
    """Return the selected dead letters; raise CommandError unless each --id is one of them."""
    letters = selected(options, DEAD).filter(state=State.DEAD_LETTERED)
    if not options["ids"]:
        return letters
    ids = sequence_numbers(Message.objects.db_manager(options["database"]), options["ids"])
    letters = letters.filter(HasId(ids))
    dead_ids = set(letters.values_list("pk", flat=True))
    if others := [f"#{id}" for id in ids if id not in dead_ids]:
        where = f" of queue {options['queue']!r}" if options["queue"] else ""
        raise CommandError(
            f"Not among the {output.dead_letter}s{where}: {', '.join(others)}. Nothing was done. "
            "`manage.py mqlite list --state failed` lists them."
        )
    return letters


def _answer_bulk(options: Options, key: str, count: BulkCount, output: Output) -> None:
    queue, done = options["queue"], output.worded("deleted" if key == "purged" else "retried", key)
    text = (
        f"{plural(count, output.dead_letter)}{scope(options, 'queue')} {done}.{kept_lines(count)}"
    )
    output.answer({"queue": queue, key: count, "kept": list(count.kept)}, text)
    is_sought = key == "redriven" or options["task"] or options["error_class"]
    if queue and is_sought and not (count or count.kept):
        others = selected({**options, "queue": None}, DEAD).filter(state=State.DEAD_LETTERED)
        others = others.exclude(queue=queue).order_by("queue")
        for name, number in others.values_list("queue").annotate(Count("pk")):
            output.note(f"Queue {name} has {plural(number, f'matching {output.dead_letter}')}.")
    elif options["error_class"] and not (count or count.kept):
        output.note("`manage.py mqlite errors` lists the classes of errors.")


def _export(options: Options, output: Output) -> None:
    _check_selection(options)
    matching = _selected_letters(with_task_path(options), output)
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
    Subcommand("retry", "Run failed tasks again: by queue, task, error or id.",
        _redrive, _add_redrive_arguments, "mqlite retry --error-class ConnectionError"),
    Subcommand("redrive", "Run failed tasks again; the same as `retry`.",
        _redrive, _add_redrive_arguments,
        "mqlite redrive orders --older-than 1h --rate 10"),
    Subcommand("purge", "Delete the failed tasks of a queue.",
        _purge, _add_purge_arguments, "mqlite purge orders --older-than 30d"),
    Subcommand("export", "Print the failed tasks of a queue as JSON Lines.",
        _export, _add_selection, "mqlite export orders --error-class KeyError"),
    Subcommand("import", "Import failed tasks from an export.",
        _import, _add_import_arguments, "mqlite import failed.jsonl --into orders"),
)
# fmt: on

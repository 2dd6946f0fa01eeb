"""Commands for dead letters: retry, which is also named redrive, and purge."""

from argparse import ArgumentParser
from collections.abc import Iterator, Sequence
from typing import Any

from django.core.management.base import CommandError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Count, QuerySet

from django_mqlite.extensions import retry_advice
from django_mqlite.message.mail import MAIL, MAIL_QUEUE, is_mail_queue
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.inspection.unserved import unserved_warnings
from django_mqlite.operations.causes import DISCARDED
from django_mqlite.operations.confirmed import PendingChange, prepare_purge, prepare_redrive
from django_mqlite.operations.dead_letters import narrowed
from django_mqlite.queue.support.batches import BATCH
from django_mqlite.queue.support.references import format_ids
from django_mqlite.queue.support.task_names import searched_tasks
from django_mqlite.types import UNFINISHED, BulkCount

from ..terminal.arguments import (
    Options,
    Subcommand,
    add_selection,
    add_yes,
    check_selection,
    of_task,
    rate,
    sequence_numbers,
    stored_name,
    with_task_path,
)
from ..terminal.output import Output, plural, require_terminal

SELECTIONS = ("ids", "limit", "older_than", "reason", "error_class", "task")


def _add_redrive_arguments(parser: ArgumentParser) -> None:
    add_selection(parser, needs_queue=False)
    parser.add_argument("--into", metavar="QUEUE", help="move them to another queue, with new ids")
    parser.add_argument("--rate", type=rate, metavar="N", help="spread the attempts: N per second")
    parser.add_argument(
        "--force", action="store_true", help="include children whose run has moved on"
    )
    add_yes(parser)


def _redrive(options: Options, output: Output) -> None:
    check_selection(options)
    queue, into = options["queue"], options["into"]
    if queue is None and not (options["ids"] or options["task"] or options["error_class"]):
        text = "Nothing is selected: pass a QUEUE, --id, --task or --error-class."
        raise CommandError(text, returncode=2)
    options = with_task_path(options)
    letters = DeadLetter.objects.db_manager(options["database"])
    if queue and not Queue.objects.using(letters.database).filter(name=queue):
        _refuse_id_or_task(queue, letters.connection)
    destination = {"into": into, "rate": options["rate"], "force": options.get("force") or None}
    matching = selected(options, queue)
    discarded = 0
    if not (options["ids"] or options["reason"]):
        discarded = matching.filter(dead_letter_reason=DISCARDED).count()
        matching = matching.exclude(dead_letter_reason=DISCARDED)
    if options["ids"]:
        ids: Sequence[int] = checked_ids(options, output)
        _check_destination(into, matching.filter(pk__in=ids))
        advice = _advice(options, ids, is_forced=len(ids) == 1)
        redriven = letters.redrive(ids, **destination)
    else:
        _check_destination(into, matching)
        pending = prepare_redrive(letters, matching, limit=options["limit"], **destination)
        ids = pending.ids
        advice = _advice(options, ids[: options["limit"]])
        redriven = _retry_confirmed(pending, options, output)
    _answer_bulk(options, "redriven", redriven, output)
    notes = [_left_alone(discarded, output), advice]
    if redriven:
        queues = [into or queue] if into or queue else _waiting_in(letters.database, ids)
        notes += unserved_warnings(letters.database, queues)
    for note in filter(None, notes):
        output.note(note)


def _left_alone(discarded: int, output: Output) -> str:
    text = f"{plural(discarded, f'discarded {output.noun}')} left alone."
    return f"{text} To run discarded work, pass --id or --reason {DISCARDED}." if discarded else ""


def _advice(options: Options, ids: Sequence[int], *, is_forced: bool = False) -> str:
    """Return the lines that say what finishes the work, if the retry is not enough."""
    using = DeadLetter.objects.db_manager(options["database"]).database
    return "" if is_forced or options.get("force") else "\n".join(retry_advice(using, ids))


def _check_destination(into: str | None, letters: QuerySet[DeadLetter]) -> None:
    mail = letters.filter(content_type=MAIL).order_by().values_list("pk", flat=True)[:1]
    if into and not is_mail_queue(into) and mail:
        raise CommandError(
            f"Queue {into!r} cannot run #{mail[0]}: mail is sent only from the queues "
            f"{MAIL_QUEUE} and {MAIL_QUEUE}-*. Nothing was done."
        )


def _retry_confirmed(pending: PendingChange, options: Options, output: Output) -> BulkCount:
    """Retry a selection at once, and a whole queue after a question."""
    answer = {**options, "yes": options["yes"] or any(options[name] for name in SELECTIONS)}
    require_terminal(answer)
    question = _retry_question(len(pending.ids), options, output)
    return output.apply_confirmed(pending, question, f"{output.dead_letter}s", answer)


def _retry_question(count: int, options: Options, output: Output) -> str:
    queue, into, noun = options["queue"], options["into"], output.dead_letter
    which = f"the only {noun}" if count == 1 else f"all {count:,} {noun}s"
    where = f" of queue {queue}" + (f" into queue {into}" if into else "")
    return f"{output.worded('Retry', 'Redrive')} {which}{where}?"


def _waiting_in(using: str, ids: Sequence[int]) -> Iterator[str]:
    """Yield the queues of the messages that are unfinished."""
    for start in range(0, len(ids), BATCH):
        batch = Message.objects.using(using).filter(pk__in=ids[start : start + BATCH])
        yield from (
            name for name, state in batch.values_list("queue", "state") if state in UNFINISHED
        )


def _refuse_id_or_task(queue: str, connection: BaseDatabaseWrapper) -> None:
    """Raise CommandError if the name of an unknown queue is an id or a task."""
    if (id := queue.removeprefix("#")).isdecimal():
        raise CommandError(f"There is no queue {queue!r}. To select #{id}, pass --id {id}.")
    if searched_tasks(connection, queue).paths:
        raise CommandError(f"There is no queue {queue!r}. To select a task, pass --task {queue}.")


def _add_purge_arguments(parser: ArgumentParser) -> None:
    add_selection(parser)
    parser.add_argument("--all", action="store_true", help="all failed tasks of the queue")
    add_yes(parser)


def _purge(options: Options, output: Output) -> None:
    _check_purge_selection(options, output.dead_letter)
    require_terminal(options)
    options = with_task_path(options)
    queue = options["queue"]
    letters = DeadLetter.objects.db_manager(options["database"])
    if options["ids"]:
        pending = PendingChange(letters.database, checked_ids(options, output), letters.purge)
    else:
        pending = prepare_purge(letters, queue, limit=options["limit"], **_filters(options))
    which = plural(len(pending.ids), output.dead_letter) + of_task(options)
    question = f"Delete {which} of queue {queue}? This is permanent."
    purged = output.apply_confirmed(pending, question, f"{output.dead_letter}s", options)
    _answer_bulk(options, "purged", purged, output)


def _check_purge_selection(options: Options, noun: str) -> None:
    check_selection(options, "all")
    is_narrowed = any(options[name] for name in SELECTIONS)
    if not (is_narrowed or options["all"]):
        raise CommandError(
            "Nothing is selected: pass --id, --limit, --older-than, --reason, --error-class, "
            "--task or --all."
        )
    if options["all"] and is_narrowed:
        raise CommandError(f"--all selects every {noun}: do not combine it with another selection.")


def _filters(options: Options) -> dict[str, Any]:
    """Return the options that select dead letters by their facts."""
    filters = {name: options[name] for name in ("older_than", "error_class", "task")}
    return {**filters, "reason": _stored_reason(options)}


def _stored_reason(options: Options) -> str | None:
    """Return the stored name of --reason, unless the project itself has used that very text."""
    reason: str | None = options["reason"]
    if reason is None or stored_name(reason) == reason:
        return reason
    letters = DeadLetter.objects.db_manager(options["database"])
    is_own = letters.using(letters.database).filter(dead_letter_reason=reason).exists()
    return reason if is_own else stored_name(reason)


def selected(options: Options, queue: str | None) -> QuerySet[DeadLetter]:
    """Return the dead letters that the filters select in a queue, or with None in all queues."""
    letters = DeadLetter.objects.db_manager(options["database"])
    if queue is None:
        return narrowed(letters.using(letters.database), **_filters(options))
    return letters.matching(queue, **_filters(options))


def checked_ids(options: Options, output: Output) -> list[int]:
    """Return the unique ids; raise CommandError unless all are dead letters of the queue."""
    queue = options["queue"]
    ids = sequence_numbers(Message.objects.db_manager(options["database"]), options["ids"])
    dead_ids = set(selected(options, queue).filter(pk__in=ids).values_list("pk", flat=True))
    if others := [f"#{id}" for id in ids if id not in dead_ids]:
        where = f" of queue {queue!r}" if queue else ""
        raise CommandError(
            f"Not among the {output.dead_letter}s{where}: {', '.join(others)}. Nothing was done. "
            "`manage.py mqlite list --state failed` lists them."
        )
    return sorted(dead_ids)


def _answer_bulk(options: Options, key: str, count: BulkCount, output: Output) -> None:
    queue, done = options["queue"], output.worded("deleted" if key == "purged" else "retried", key)
    where = f" of queue {queue}" if queue else ""
    text = f"{plural(count, output.dead_letter)}{where} {done}.{kept_lines(count)}"
    output.answer({"queue": queue, key: count, "kept": list(count.kept)}, text)
    is_sought = key == "redriven" or options["task"] or options["error_class"]
    if queue and is_sought and not (count or count.kept):
        others = selected(options, None).exclude(queue=queue).order_by("queue")
        for name, number in others.values_list("queue").annotate(Count("pk")):
            output.note(f"Queue {name} has {plural(number, f'matching {output.dead_letter}')}.")
    elif options["error_class"] and not (count or count.kept):
        output.note("`manage.py mqlite errors` lists the classes of errors.")


def kept_lines(count: BulkCount) -> str:
    """Return the lines to append about the messages that a command has kept; "" if none."""
    reasons = {
        "other tables refer to them": count.referenced,
        f"their run has moved on ({len(count.moved_on):,}; see --force)": count.moved_on,
        "unfinished or newer work has their unique key": count.duplicates,
    }
    return "".join(
        f"\nKept because {reason}: {format_ids(ids)}" for reason, ids in reasons.items() if ids
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("retry", "Run failed tasks again: by queue, task, error or id.",
        _redrive, _add_redrive_arguments, "mqlite retry --error-class ConnectionError"),
    Subcommand("redrive", "Run failed tasks again; the same as `retry`.",
        _redrive, _add_redrive_arguments,
        "mqlite redrive orders --older-than 1h --rate 10"),
    Subcommand("purge", "Delete the failed tasks of a queue.",
        _purge, _add_purge_arguments, "mqlite purge orders --older-than 30d"),
)
# fmt: on

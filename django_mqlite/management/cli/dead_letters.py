"""Commands for dead letters: redrive and purge."""

from argparse import ArgumentParser
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandError

from django_mqlite.managers import DeadLetterManager
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations.confirmed import PendingChange, prepare_purge, prepare_redrive
from django_mqlite.queue.support.references import format_ids
from django_mqlite.types import BulkCount

from ..terminal.arguments import (
    Options,
    Subcommand,
    add_selection,
    add_yes,
    check_selection,
    of_task,
    rate,
    sequence_numbers,
    with_task_path,
)
from ..terminal.output import Output, plural, require_terminal

SELECTIONS = ("ids", "limit", "older_than", "reason", "error_class", "task")


def _add_redrive_arguments(parser: ArgumentParser) -> None:
    add_selection(parser)
    parser.add_argument("--into", metavar="QUEUE", help="redrive into another queue, with new ids")
    parser.add_argument("--rate", type=rate, metavar="N", help="spread the attempts: N per second")
    parser.add_argument(
        "--force", action="store_true", help="include children whose run has moved on"
    )
    add_yes(parser)


def _redrive(options: Options, output: Output) -> None:
    check_selection(options)
    options = with_task_path(options)
    queue, into = options["queue"], options["into"]
    letters = DeadLetter.objects.db_manager(options["database"])
    destination = {"into": into, "rate": options["rate"]}
    if options.get("force"):
        destination["force"] = True
    if options["ids"]:
        ids = checked_ids(letters, queue, options["ids"])
        _answer_bulk(queue, "redriven", letters.redrive(ids, **destination), output)
        return
    matching = letters.matching(queue, **filters(options))
    if any(options[name] for name in SELECTIONS):  # needs no confirmation
        count = matching[: options["limit"]].count()
        with output.progress("dead letters", count) as progress:
            redriven = letters.redrive_queue(
                queue, limit=options["limit"], progress=progress, **filters(options), **destination
            )
    else:
        pending = prepare_redrive(letters, queue, **destination)
        require_terminal(options)
        where = f" into queue {into}" if into else ""
        count = len(pending.ids)
        which = "the only dead letter" if count == 1 else f"all {count:,} dead letters"
        question = f"Redrive {which} of queue {queue}{where}?"
        redriven = output.apply_confirmed(pending, question, "dead letters", options)
    _answer_bulk(queue, "redriven", redriven, output)


def _add_purge_arguments(parser: ArgumentParser) -> None:
    add_selection(parser)
    parser.add_argument("--all", action="store_true", help="all dead letters of the queue")
    add_yes(parser)


def _purge(options: Options, output: Output) -> None:
    _check_purge_selection(options)
    require_terminal(options)
    options = with_task_path(options)
    queue = options["queue"]
    letters = DeadLetter.objects.db_manager(options["database"])
    if options["ids"]:
        ids = checked_ids(letters, queue, options["ids"])
        pending = PendingChange(letters.database, ids, letters.purge)
    else:
        pending = prepare_purge(letters, queue, limit=options["limit"], **filters(options))
    selected = plural(len(pending.ids), "dead letter") + of_task(options)
    question = f"Delete {selected} of queue {queue}? This is permanent."
    purged = output.apply_confirmed(pending, question, "dead letters", options)
    _answer_bulk(queue, "purged", purged, output)


def _check_purge_selection(options: Options) -> None:
    check_selection(options, "all")
    selected = [name for name in (*SELECTIONS, "all") if options[name]]
    if not selected:
        raise CommandError(
            "Nothing is selected: pass --id, --limit, --older-than, --reason, --error-class, "
            "--task or --all."
        )
    if options["all"] and len(selected) > 1:
        raise CommandError(
            "--all selects every dead letter: do not combine it with another selection."
        )


def filters(options: Options) -> dict[str, Any]:
    """Return the options that select dead letters by their facts."""
    return {name: options[name] for name in ("older_than", "reason", "error_class", "task")}


def checked_ids(
    letters: DeadLetterManager[DeadLetter], queue: str, given: Sequence[str]
) -> list[int]:
    """Return the unique ids; raise CommandError unless all are dead letters of the queue."""
    ids = sequence_numbers(Message.objects.db_manager(letters.database), given)
    dead_ids = set(letters.matching(queue, ids=ids).values_list("pk", flat=True))
    others = [f"#{id}" for id in ids if id not in dead_ids]
    if others:
        raise CommandError(
            f"Not among the dead letters of queue {queue!r}: {', '.join(others)}. Nothing was "
            f"done. `manage.py mqlite peek {queue} --dead` lists them."
        )
    return sorted(dead_ids)


def _answer_bulk(queue: str, done: str, count: BulkCount, output: Output) -> None:
    text = f"{plural(count, 'dead letter')} of queue {queue} {done}."
    output.answer({"queue": queue, done: count, "kept": list(count.kept)}, text + kept_lines(count))


def kept_lines(count: BulkCount) -> str:
    """Return the lines to append about the messages that a command has kept; "" if none."""
    reasons = {
        "other tables refer to them": count.referenced,
        f"their run has moved on ({len(count.moved_on):,}; see --force)": count.moved_on,
        "an unfinished or newer message has their unique key": count.duplicates,
    }
    return "".join(
        f"\nKept because {reason}: {format_ids(ids)}" for reason, ids in reasons.items() if ids
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("redrive",
        "Requeue a queue's dead letters: all, or by age, reason, error, task or id.",
        _redrive, _add_redrive_arguments,
        "mqlite redrive orders --reason MaxDeliveryCountExceeded --rate 10"),
    Subcommand("purge", "Delete dead letters of a queue permanently.",
        _purge, _add_purge_arguments, "mqlite purge orders --older-than 30d"),
)
# fmt: on

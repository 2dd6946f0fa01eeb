"""Commands that delete messages for good: empty a queue, and prune completed messages."""

from argparse import ArgumentParser
from collections.abc import Mapping
from functools import partial

from django.core.management.base import CommandError

from django_mqlite import timing
from django_mqlite.models import Message, Queue
from django_mqlite.operations.confirmed import prepare_empty, prepare_prune
from django_mqlite.types import BulkCount, State

from ..terminal.arguments import Options, Subcommand, add_yes, count, duration
from ..terminal.output import Output, plural, require_terminal, task_lines
from .dead_letters import kept_lines

DELETED = (State.ACTIVE, State.SCHEDULED, State.DEFERRED, State.DEAD_LETTERED)


def _add_empty_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", metavar="QUEUE", help="name of the queue")
    add_yes(parser)


def _empty(options: Options, output: Output) -> None:
    queue = options["queue"]
    counts = _counts_of_queue(queue, options)
    require_terminal(options)
    pending = prepare_empty(Message.objects.db_manager(options["database"]), queue)
    parts = [f"{counts[state]:,} {output.state(state)}" for state in DELETED if counts[state]]
    question = (
        f"Delete {plural(len(pending.ids), output.noun)} of queue {queue} ({', '.join(parts)})? "
        "This is permanent."
    )
    deleted = output.apply_confirmed(pending, question, f"{output.noun}s", options)
    locked = _counts_of_queue(queue, options)[State.LOCKED]
    text = f"{plural(deleted, output.noun)} of queue {queue} deleted."
    if locked:
        text += f"\nKept because they are running: {plural(locked, output.noun)}"
    output.answer(
        {"queue": queue, "deleted": deleted, "kept": list(deleted.kept), "locked": locked},
        text + kept_lines(deleted),
    )


def _counts_of_queue(queue: str, options: Options) -> Mapping[str, int]:
    """Return the number of the queue's messages in DELETED, and locked. Raises QueueNotFound."""
    queues = Queue.objects.db_manager(options["database"])
    messages = Message.objects.using(queues.database).filter(queue=queues.named(queue).name)
    return {state: messages.filter(state=state).count() for state in (*DELETED, State.LOCKED)}


def _add_prune_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("queue", nargs="?", metavar="QUEUE", help="default: all queues")
    text = "completed at least this long ago, such as 7d"
    add("--older-than", type=duration, metavar="DURATION", help=text)
    add("--limit", type=count, metavar="N", help="at most N, the oldest of each queue first")
    add("--all", action="store_true", help="all completed tasks")
    add("--dry-run", action="store_true", help="delete nothing, only count")
    add_yes(parser)


def _prune(options: Options, output: Output) -> None:
    selection = {"older_than": options["older_than"], "limit": options["limit"]}
    selected = any(selection.values())
    if options["all"] and selected:
        raise CommandError(
            "--all selects all completed work: do not combine it with another selection."
        )
    if not (options["all"] or selected):
        raise CommandError("Nothing is selected: pass --older-than, --limit or --all.")
    queue, messages = options["queue"], Message.objects.db_manager(options["database"])
    where = f"queue {queue}" if queue else "all queues"
    until = timing.now_ms() - timing.milliseconds(options["older_than"] or 0, "older_than")
    select = partial(prepare_prune, messages, queue, until=until, limit=options["limit"])
    done, by_task = "would be deleted" if options["dry_run"] else "deleted", []
    if options["dry_run"] and output.as_json:
        pruned = messages.prune_completed(queue, **selection, everything=True, dry_run=True)
    elif options["dry_run"]:
        pending = select()
        pruned = BulkCount(len(pending.ids), pending.referenced)
        by_task = task_lines(pending.using, pending.ids)
    else:
        pending = select()
        require_terminal(options)
        counted = plural(len(pending.ids), f"completed {output.noun}")
        question = f"Delete {counted} of {where}? This is permanent."
        pruned = output.apply_confirmed(pending, question, f"{output.noun}s", options)
    summary = f"{plural(pruned, f'completed {output.noun}')} of {where} {done}."
    output.answer(
        {
            "queue": queue,
            "deleted": 0 if options["dry_run"] else pruned,
            "matching": pruned,
            "dry_run": options["dry_run"],
            "kept": list(pruned.kept),
        },
        "\n".join([summary, *by_task]) + kept_lines(pruned),
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("empty", "Delete everything in a queue that is not running or completed.",
        _empty, _add_empty_arguments, "mqlite empty orders"),
    Subcommand("prune", "Delete completed tasks and their results before they expire.",
        _prune, _add_prune_arguments, "mqlite prune emails --older-than 7d --dry-run"),
)
# fmt: on

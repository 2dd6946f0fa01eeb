"""Commands that delete messages for good: empty a queue, and prune completed messages."""

from argparse import ArgumentParser
from collections.abc import Mapping

from django.core.management.base import CommandError

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.models import Message, Queue
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import EMPTY, PRUNE
from django_mqlite.queue.support.conditions import older_than
from django_mqlite.types import State

from ..terminal.arguments import Options, Subcommand, add_yes, count, duration
from ..terminal.output import Output, plural, require_terminal, task_lines
from .selection import kept_lines


def _add_empty_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", metavar="QUEUE", help="name of the queue")
    add_yes(parser)


def _empty(options: Options, output: Output) -> None:
    queue = options["queue"]
    counts = _counts_of_queue(queue, options)
    require_terminal(options)
    pending = select(Message.objects.db_manager(options["database"]).filter(queue=queue), EMPTY)
    parts = [f"{counts[state]:,} {output.state(state)}" for state in EMPTY.states if counts[state]]
    question = (
        f"Delete {plural(len(pending.ids), output.noun)} of queue {queue} ({', '.join(parts)})? "
        "This is permanent."
    )
    warnings = workflow_hooks().discard_warnings(pending.using, pending.confirmed)
    question = "\n".join([*warnings, question])
    deleted = output.apply_confirmed(pending, question, f"{output.noun}s", options)
    locked = len(deleted.running)
    text = f"{plural(deleted, output.noun)} of queue {queue} deleted."
    output.answer(
        {"queue": queue, "deleted": deleted, "kept": list(deleted.kept), "locked": locked},
        text + kept_lines(deleted),
    )


def _counts_of_queue(queue: str, options: Options) -> Mapping[str, int]:
    """Count the queue's messages by state, except completed ones. Raises QueueNotFound."""
    queues = Queue.objects.db_manager(options["database"])
    messages = Message.objects.using(queues.database).filter(queue=queues.named(queue).name)
    return {state: messages.filter(state=state).count() for state in (*EMPTY.states, State.LOCKED)}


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
    selected = options["older_than"] or options["limit"]
    if options["all"] and selected:
        raise CommandError(
            "--all selects all completed work: do not combine it with another selection."
        )
    if not (options["all"] or selected):
        raise CommandError("Nothing is selected: pass --older-than, --limit or --all.")
    queue, queues = options["queue"], Queue.objects.db_manager(options["database"])
    where = f"queue {queue}" if queue else "all queues"
    # The index of completed messages begins with the queue.
    names = queues.values("name") if queue is None else [queues.named(queue).name]
    messages = Message.objects.using(queues.database).filter(queue__in=names)
    if options["older_than"]:
        messages = messages.filter(older_than(options["older_than"]))
    pending = select(messages, PRUNE, options["limit"])
    done, by_task = "would be deleted" if options["dry_run"] else "deleted", []
    if options["dry_run"]:
        pruned = pending.done.plus(len(pending.confirmed))
        by_task = [] if output.as_json else task_lines(pending.using, pending.confirmed)
    else:
        require_terminal(options)
        counted = plural(len(pending.confirmed), f"completed {output.noun}")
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

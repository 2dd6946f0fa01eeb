"""The filters with which `list` and the commands that change many calls select them."""

from argparse import SUPPRESS, ArgumentParser, ArgumentTypeError
from collections.abc import Sequence
from datetime import datetime

from django.core.management.base import CommandError
from django.db.models import Q, QuerySet

from django_mqlite import timing
from django_mqlite.handlers.discovery import import_task_module
from django_mqlite.message.task_properties import REPLY_TO
from django_mqlite.models import Message
from django_mqlite.operations.bulk import DEAD
from django_mqlite.operations.reschedule import read_run_after
from django_mqlite.queue.selection.arguments import with_argument_texts
from django_mqlite.queue.selection.labels import with_label
from django_mqlite.queue.support.base import require_queue
from django_mqlite.queue.support.conditions import older_than
from django_mqlite.queue.support.references import format_ids
from django_mqlite.queue.support.states import LISTED_STATES, stored_states
from django_mqlite.queue.support.task_names import of_task, task_path
from django_mqlite.timing import moment
from django_mqlite.types import BulkCount, State
from django_mqlite.utils.formatting import printable, state_label
from django_mqlite.utils.validation import optional_error_class, optional_text

from ..terminal.arguments import Options, count, duration, name_and_value, state, stored_name
from ..terminal.output import as_command_error

COLUMNS = {"group": "group_id", "limit_key": "limit_key", "correlation_id": "correlation_id"}

OF_CALLS = ("task", *COLUMNS, "label", "parent", "argument", "error_class")
"""The filters that name the calls, so that they are a selection without a queue."""

FILTERS = (*OF_CALLS, "state", "reason", "since", "until", "older_than")


def add_filters(parser: ArgumentParser, *, has_ids: bool = False) -> None:
    """Add the filters, and QUEUE unless the positional arguments are ids."""
    add = parser.add_argument
    if not has_ids:
        add("queue", nargs="?", default=SUPPRESS, metavar="QUEUE", help="default: all queues")
    add("--queue", metavar="QUEUE", help="only of this queue" if has_ids else SUPPRESS)
    add("--state", type=state, metavar="STATE", help=f"one of {LISTED_STATES}")
    text = "only of this task: its path, or its short name if no other task has it"
    add("--task", metavar="NAME", help=text)
    text = "only with this argument; may be repeated"
    add("--argument", type=name_and_value, action="append", metavar="NAME=VALUE", help=text)
    add("--group", metavar="ID", help="only of this group")
    add("--limit-key", metavar="KEY", help="only with this limit key")
    add("--correlation-id", metavar="ID", help="only with this correlation id")
    add("--label", metavar="TEXT", help="only mail with this label")
    text = "only the children of the run or batch with this number"
    add("--parent", type=count, metavar="N", help=text)
    text = "only if the last error is of this class"
    add("--error-class", "--error", type=stored_name, metavar="CLASS", help=text)
    add("--reason", metavar="NAME", help="only failed for this reason")
    text = "enqueued, or for failed tasks failed, from this time: 2027-01-05T09:00, or 2h for ago"
    add("--since", type=time_ago, metavar="TIME", help=text)
    add("--until", type=time_ago, metavar="TIME", help="the same, before this time")
    add("--older-than", type=duration, metavar="DURATION", help="the same, at least this long ago")


def time_or_seconds(text: str) -> datetime | float:
    try:
        return read_run_after(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from None


def time_ago(text: str) -> datetime | None:
    at = time_or_seconds(text)
    return at if isinstance(at, datetime) else moment(max(1, timing.now_ms() - int(at * 1000)))


def given(options: Options, *names: str) -> list[str]:
    """Return the flags of those options that are set."""
    return ["--" + name.replace("_", "-") for name in names if options.get(name) is not None]


def with_task_path(options: Options) -> Options:
    """Return the options with the path of --task, so that the confirmed task is the one changed."""
    connection = Message.objects.db_manager(options["database"]).connection
    return {**options, "task": task_path(connection, options["task"])}


def selected(options: Options, states: Sequence[State] = tuple(State)) -> QuerySet[Message]:
    """Return what the filters select for a command that applies to these states.

    `task` must be a path. Raises QueueNotFound, and CommandError for another --state.
    """
    messages = Message.objects.db_manager(options["database"])
    condition = facts(options, states)
    if (queue := optional_text(options["queue"], "queue")) is not None:
        require_queue(messages.connection, queue)
        condition &= Q(queue=queue)
    if name := options["state"]:
        if not set(stored_states(name)) <= set(states):
            raise CommandError(
                f"This command does not apply to the state {state_label(name)}: leave out --state."
            )
        condition &= Q(state=name)
    return messages.filter(condition & of_task(options["task"]) if options["task"] else condition)


def facts(options: Options, states: Sequence[State] = ()) -> Q:
    """Return the condition for the filters other than the queue, the state and the task."""
    values = {column: optional_text(options[name], name) for name, column in COLUMNS.items()}
    values["reply_to"] = options["parent"] and f"{REPLY_TO}{options['parent']}"
    values["error_class"] = optional_error_class(options["error_class"])
    values["dead_letter_reason"] = _stored_reason(options)
    has_failed = tuple(states) == DEAD or options["state"] == State.DEAD_LETTERED
    time = "finished_at" if has_failed else "enqueued_at"
    values |= {f"{time}__gte": options["since"], f"{time}__lt": options["until"]}
    condition = Q(**{name: value for name, value in values.items() if value is not None})
    if options["label"] is not None:
        condition &= with_label(options["label"])
    if options["older_than"]:
        condition &= older_than(options["older_than"], time)
    for name, text in options["argument"] or ():
        import_task_module(options["task"] or "")
        with as_command_error(TypeError):
            condition &= with_argument_texts({name: text}, options["task"])
    return condition


def _stored_reason(options: Options) -> str | None:
    """Return the stored name of --reason, unless the project itself has used that very text."""
    reason = optional_text(options["reason"], "reason")
    if reason is None or stored_name(reason) == reason:
        return reason
    letters = Message.objects.db_manager(options["database"]).filter(state=State.DEAD_LETTERED)
    return reason if letters.filter(dead_letter_reason=reason).exists() else stored_name(reason)


def scope(options: Options, *names: str) -> str:
    """Return the words that name the selected task, group or queue in a question or an answer."""
    names = names or ("task", *COLUMNS, "label", "queue")
    named = [(name.replace("_", " "), options[name]) for name in names if options[name]]
    return "".join(f" of {name} {printable(value)}" for name, value in named)


def kept_lines(count: BulkCount) -> str:
    """Return the lines to append about the messages that a command has kept; "" if none."""
    reasons = {
        "other tables refer to them": count.referenced,
        f"their run has moved on ({len(count.moved_on):,}; see --force)": count.moved_on,
        "unfinished or newer work has their unique key": count.duplicates,
        "a call of their group is running or stays behind": count.grouped,
        "they are due later (--earlier brings them forward)": count.later,
        "their wait can end at any time (`mqlite pause` holds their queue back)": count.waiting,
        "they were rejected on purpose": count.rejected,
        "they or their children were cancelled or discarded": count.cancelled,
        "they have no such failed step": count.no_failed_step,
        "a failed child was deleted, so they need a new run": count.child_deleted,
        "a child workflow would fail again unless it is reopened too": count.child_ended,
        "they are running": count.running,
        "they have changed in the meantime": count.changed,
    }
    return "".join(
        f"\nKept because {reason}: {format_ids(ids)}" for reason, ids in reasons.items() if ids
    )

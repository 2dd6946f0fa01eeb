"""Commands for queues: list, show or delete them, pause and resume."""

from argparse import ArgumentParser
from dataclasses import fields
from functools import partial
from typing import Any

from django.core.management.base import CommandError

from django_mqlite import timing
from django_mqlite.conf import get_settings
from django_mqlite.models import Message, Queue
from django_mqlite.queue.queues import check_deletable
from django_mqlite.types import QueueConfig, State
from django_mqlite.utils.formatting import format_exact_duration, format_limits
from django_mqlite.utils.validation import OPTION_NAMES

from ..terminal.arguments import Options, Subcommand, add_yes
from ..terminal.output import NO_QUEUES, WARNING, Marked, Output, cell, plural, require_terminal

QUEUE_COLUMNS = {
    "queue": "name", "kind": "kind", "order": "ordering_mode", "lock duration": "lock_duration_ms",
    "attempts": "max_delivery_count", "in flight": "max_in_flight", "rate": "rate",
    "in flight per key": "max_in_flight_per_key", "rate per key": "rate_per_key", "fair": "fair",
    "paused": "paused",
}  # fmt: skip
CONFIGURATION = [field.name for field in fields(QueueConfig) if "rate_" not in field.name]
RATES = ("rate", "rate_per_key")
ZERO = {
    "default_ttl_ms": "unlimited", "dedup_window_ms": "off", "max_in_flight": "unlimited",
    "max_in_flight_per_key": "unlimited",
    "retain_completed_ms": "only task results, until they expire",
}  # fmt: skip
"""The meaning of 0 for an option, unless it is the number."""


def _add_queues_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("queue", nargs="?", metavar="QUEUE", help="show the configuration of this queue")
    add("--delete", action="store_true", help="delete the queue with everything in it")
    add_yes(parser)


def _queues(options: Options, output: Output) -> None:
    queues = Queue.objects.db_manager(options["database"])
    if options["delete"]:
        _delete_queue(options, output)
    elif options["queue"]:
        queue = queues.named(options["queue"])
        configuration = _configuration(queue)
        limits = queues.limits(queue.name)
        lines = [f"{_label(name)}: {_shown(queue, name)}" for name in configuration]
        lines += [f"now: {text}" for text in format_limits(limits, now=timing.now_ms())]
        text = "\n  ".join((queue.name, *lines))
        output.answer({"queue": queue.name, **configuration, "limits": limits.facts}, text)
    else:
        rows = list(queues.order_by("name"))
        output.answer_table(
            {"queues": [{"queue": queue.name, **_configuration(queue)} for queue in rows]},
            tuple(QUEUE_COLUMNS),
            [[_value(queue, name) for name in QUEUE_COLUMNS.values()] for queue in rows],
            empty=NO_QUEUES,
        )


def _configuration(queue: Queue) -> dict[str, Any]:
    configuration = {name: getattr(queue, name) for name in (*CONFIGURATION, "paused")}
    rates = {name: getattr(queue, name) for name in RATES}
    return configuration | {name: rate and str(rate) for name, rate in rates.items()}


def _value(queue: Queue, name: str) -> object:
    match name:
        case "paused":
            return Marked(queue.paused or None, WARNING)
        case "max_in_flight" | "rate" | "max_in_flight_per_key" | "rate_per_key" | "fair":
            return getattr(queue, name) or None
        case _:
            return _shown(queue, name)


def _label(column: str) -> str:
    name = column.removesuffix("_ms")
    return OPTION_NAMES.get(name, name).replace("_", " ")


def _shown(queue: Queue, name: str) -> str:
    value = getattr(queue, name)
    if name.startswith("dlq_") and value == 0:
        return f"{_formatted(name, getattr(get_settings(), name))} (from the settings)"
    return _formatted(name, value)


def _formatted(name: str, value: Any) -> str:
    if name in RATES:
        return str(value or "unlimited")
    if name.startswith("dlq_") and value < 0:
        return "unlimited"
    if value == 0 and name in ZERO:
        return ZERO[name]
    return format_exact_duration(value) if name.endswith("_ms") else cell(value)


def _delete_queue(options: Options, output: Output) -> None:
    if options["queue"] is None:
        raise CommandError("--delete needs the name of a queue.")
    queues = Queue.objects.db_manager(options["database"])
    queue = queues.named(options["queue"])
    check_deletable(queues.database, queue.name, everything=True)
    confirm_deletion(f"queue {queue.name}", queue.name, options, output)
    queues.delete_queue(queue.name, everything=True)
    output.answer({"queue": queue.name, "deleted": True}, f"Queue {queue.name} deleted.")


def confirm_deletion(subject: str, queue: str, options: Options, output: Output) -> None:
    """Confirm the deletion of a queue; raise CommandError if messages arrive in the meantime."""
    require_terminal(options)
    if options["yes"]:
        return
    messages = Message.objects.db_manager(options["database"])
    # Not the newest id: a transaction that is still open may hold an older one.
    ids = messages.using(messages.database).filter(queue=queue).values_list("pk", flat=True)
    first, *others = (ids.filter(state=state).order_by() for state in State)  # each has an index
    ids = first.union(*others, all=True)
    counted = set(ids.all())
    question = f"Delete {subject} with {plural(len(counted), output.noun)}? This is permanent."
    output.confirm_change(messages.database, list(counted), question, options)
    if not counted.issuperset(ids.all()):
        raise CommandError(
            f"Queue {queue} has received new work, so nothing was deleted. Run the command "
            "again, or pass --yes to delete the queue with everything in it."
        )


def _add_queues(parser: ArgumentParser) -> None:
    parser.add_argument("queues", nargs="+", metavar="QUEUE", help="names of the queues")


def _set_paused(options: Options, output: Output, *, paused: bool) -> None:
    """Pause or resume all queues, or none if one of them is unknown."""
    manager = Queue.objects.db_manager(options["database"])
    queues = [manager.named(name) for name in dict.fromkeys(options["queues"])]
    changed = {queue.name: queue.pause() if paused else queue.resume() for queue in queues}
    done = "paused" if paused else "resumed"
    unchanged = "was already paused" if paused else "was not paused"
    document = [
        {"queue": name, "paused": paused, "changed": was_changed}
        for name, was_changed in changed.items()
    ]
    text = [
        f"Queue {name} {done if was_changed else unchanged}."
        for name, was_changed in changed.items()
    ]
    output.answer({"queues": document}, "\n".join(text))


# fmt: off
SUBCOMMANDS = (
    Subcommand("queues", "List the queues, show the configuration of one, or delete it.",
        _queues, _add_queues_arguments, "mqlite queues orders"),
    Subcommand("pause", "Pause queues, so that no new task starts.",
        partial(_set_paused, paused=True), _add_queues, "mqlite pause orders emails"),
    Subcommand("resume", "Let the tasks of paused queues start again.",
        partial(_set_paused, paused=False), _add_queues, "mqlite resume orders"),
)
# fmt: on

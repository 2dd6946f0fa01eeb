"""Commands for queues: list, show or delete them."""

from argparse import ArgumentParser
from collections.abc import Iterator, Sequence
from dataclasses import fields
from functools import partial
from shlex import quote
from typing import Any

from django.core.management.base import CommandError

from django_mqlite import timing
from django_mqlite.conf import get_settings
from django_mqlite.models import Message, Queue
from django_mqlite.queue.queues import check_deletable
from django_mqlite.types import QueueConfig, State
from django_mqlite.utils.formatting import (
    format_exact_duration,
    format_limits,
    format_rates,
    printable,
)
from django_mqlite.utils.validation import OPTION_NAMES

from ..terminal.arguments import Options, Subcommand, add_yes, count
from ..terminal.output import NO_QUEUES, WARNING, Marked, Output, cell, plural, require_terminal
from .limit_formats import Rules, own_limits_text, pause_text, rate_use, scope_text

QUEUE_COLUMNS = {
    "queue": "name", "kind": "kind", "order": "ordering_mode", "lock duration": "lock_duration_ms",
    "attempts": "max_delivery_count", "in flight": "max_in_flight", "rate": "rate",
    "cost rate": "cost_rate", "in flight per key": "max_in_flight_per_key",
    "rate per key": "rate_per_key", "cost rate per key": "cost_rate_per_key", "fair": "fair",
    "paused": "paused", "paused until": "paused_until",
}  # fmt: skip
RATES = ("rate", "cost_rate", "rate_per_key", "cost_rate_per_key")
LIMITS = (
    "max_in_flight", "rate", "cost_rate", "max_in_flight_per_key", "rate_per_key",
    "cost_rate_per_key", "fair",
)  # fmt: skip
CONFIGURATION = (
    *(field.name for field in fields(QueueConfig) if "rate" not in field.name),
    *("paused", "paused_until", *RATES),
)
MAX_PAGE = 1_000_000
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
    add_paging(parser)


def add_paging(parser: ArgumentParser) -> None:
    """Add [--limit N] [--after KEY], for the pauses and the keys of a queue."""
    text = "list at most N pauses, and N keys with their own limits (default: 20)"
    at_most = partial(count, maximum=MAX_PAGE)
    parser.add_argument("--limit", type=at_most, default=20, metavar="N", help=text)
    parser.add_argument("--after", metavar="KEY", help="list the keys that follow this one")


def _queues(options: Options, output: Output) -> None:
    queues = Queue.objects.db_manager(options["database"])
    if options["delete"]:
        _delete_queue(options, output)
    elif options["queue"]:
        show_queue(options, output, CONFIGURATION)
    elif options["after"] is not None:
        raise CommandError("--after needs the name of a queue.")
    else:
        rows = list(queues.order_by("name"))
        documents = [{"queue": row.name, **_configuration(row, CONFIGURATION)} for row in rows]
        output.answer_table(
            {"queues": documents},
            tuple(QUEUE_COLUMNS),
            [[_value(queue, name) for name in QUEUE_COLUMNS.values()] for queue in rows],
            empty=NO_QUEUES,
        )


def show_queue(options: Options, output: Output, names: Sequence[str], **more: object) -> None:
    """Write these options of the queue, the use of its limits, its pauses and its keys' limits."""
    queues = Queue.objects.db_manager(options["database"])
    queue = queues.named(options["queue"])
    limits, after = queues.limits(queue.name), options["after"] or ""
    rules = Rules.read(queues.database, queue.name, limits, limit=options["limit"], after=after)
    lines = [f"{_label(name)}: {_shown(queue, name)}" for name in names if name != "paused_until"]
    lines += [f"now: {text}" for text in format_limits(limits, now=timing.now_ms())]
    document = {"queue": queue.name, **_configuration(queue, names), "limits": limits.facts}
    document |= {"rate_use": rate_use(limits.quota), **rules.document, **more}
    output.answer(document, "\n  ".join((queue.name, *lines, *_rule_lines(rules))))


def _rule_lines(rules: Rules) -> Iterator[str]:
    yield from (f"now: {pause_text(pause)}" for pause in rules.pauses)
    if rules.has_more_pauses:
        yield "More keys or groups are paused: raise --limit."
    for state in rules.keys:
        yield f"own limits of {scope_text(state.key, None)}: {own_limits_text(state.own)}"
        yield from (f"  now: {text}" for text in format_rates(state.quota))
    if rules.next_key is not None:
        yield f"More keys have their own limits: add --after={printable(quote(rules.next_key))}"


def _configuration(queue: Queue, names: Sequence[str]) -> dict[str, Any]:
    values = {name: getattr(queue, name) for name in names}
    return values | {name: values[name] and str(values[name]) for name in RATES}


def _value(queue: Queue, name: str) -> object:
    match name:
        case "paused":
            return Marked(queue.paused or None, WARNING)
        case _ if name in (*LIMITS, "paused_until"):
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


# fmt: off
SUBCOMMANDS = (
    Subcommand("queues", "List the queues, show the configuration of one, or delete it.",
        _queues, _add_queues_arguments, "mqlite queues orders"),
)
# fmt: on

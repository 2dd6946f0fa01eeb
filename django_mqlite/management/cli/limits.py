"""Commands that hold work back: limit, pause and resume."""

from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from django.core.management.base import CommandError

from django_mqlite.conf import KEY_OPTIONS, get_settings, queue_columns
from django_mqlite.limits import KeyState, Pause, Rates
from django_mqlite.limits.rates import MAX_COST, MAX_RATE_COUNT, read_rates
from django_mqlite.models import Queue
from django_mqlite.queue.limits.pauses import pauses_of
from django_mqlite.tenants.names import current_suffix, separates_names, suffix_of
from django_mqlite.tenants.schemas import has_schemas

from ..terminal.arguments import Options, Subcommand, count
from ..terminal.output import Output
from .limit_formats import (
    key_document,
    key_options,
    key_use,
    pause_document,
    pause_terms,
    pause_text,
    scope_text,
)
from .queues import LIMITS, add_paging, show_queue
from .selection import given, time_or_seconds

NONE = "none"

MAX_OTHER_PAUSES = 5
"""The paused keys and groups that `resume` names."""


def _rates(text: str, *, maximum: int = MAX_RATE_COUNT) -> Rates:
    try:
        return read_rates(None if text == NONE else text, "A rate", maximum=maximum)
    except ValueError as error:
        raise ArgumentTypeError(f"{error}. The word {NONE} removes a limit.") from None


def _slots(text: str) -> int:
    try:
        return 0 if text == NONE else count(text)
    except ArgumentTypeError as error:
        raise ArgumentTypeError(f"{error} The word {NONE} removes a limit.") from None


def _add_limit_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add_rates = partial(add, action="append", metavar="RATE")
    add("queue", metavar="QUEUE", help="name of the queue")
    add("--key", metavar="KEY", help="the own limits of this limit key instead")
    add("--max-in-flight", type=_slots, metavar="N", help="the most tasks that run at a time")
    add_rates("--rate", type=_rates, help="the most starts, such as 100/min; may be repeated")
    cost_rates = partial(_rates, maximum=MAX_COST)
    add_rates("--cost-rate", type=cost_rates, help="the same for the total cost of the starts")
    text = "the default for each limit key"
    add("--max-in-flight-per-key", type=_slots, metavar="N", help=text)
    add_rates("--rate-per-key", type=_rates, help=text)
    add_rates("--cost-rate-per-key", type=cost_rates, help=text)
    add("--fair", action="store_const", const=True, help="let limit keys and groups take turns")
    add("--no-fair", action="store_const", const=False, dest="fair", help="run the oldest first")
    add_paging(parser)


def _limit(options: Options, output: Output) -> None:
    changes = {name: _value(options, name) for name in LIMITS if options[name] is not None}
    if options["key"] is not None:
        _limit_key(changes, options, output)
        return
    queues = Queue.objects.db_manager(options["database"])
    if changes:
        queues.configure(options["queue"], **changes)
    reverted = _reverted(options["queue"], changes)
    show_queue(options, output, LIMITS, reverted_by_migrate=reverted)
    if reverted:
        output.note(
            f"The next `migrate` will revert {', '.join(reverted)}. To keep the change, make it "
            f"in MQLITE['QUEUES'][{options['queue']!r}] too."
        )


def _value(options: Options, name: str) -> object:
    """Return the value for configure(), which takes None for the word `none`."""
    match value := options[name]:
        case bool():
            return value
        case list() if any(value) and not all(value):
            (flag,) = given(options, name)
            raise CommandError(f"Pass either rates or {NONE} to {flag}, not both.")
        case list():
            return [rate for rates in value for rate in rates] or None
        case _:
            return value or None


def _reverted(queue: str, changes: Mapping[str, Any]) -> list[str]:
    """Return the changed options that differ from the queue's declaration."""
    if (declared := get_settings().queues.get(queue)) is None:
        return []
    return [
        name
        for name, value in changes.items()
        if any(getattr(declared, c) != v for c, v in queue_columns({name: value}, queue).items())
    ]


def _limit_key(changes: Mapping[str, Any], options: Options, output: Output) -> None:
    if flags := given(options, *(name for name in (*LIMITS, "after") if name not in KEY_OPTIONS)):
        raise CommandError(f"{flags[0]} applies to the whole queue: do not combine it with --key.")
    queues = Queue.objects.db_manager(options["database"])
    names = options["queue"], options["key"]
    state = queues.configure_key(*names, **changes) if changes else queues.key_state(*names)
    heading = f"{scope_text(state.key, None)} of queue {options['queue']}"
    document = {"queue": options["queue"], **key_document(state)}
    output.answer(document, "\n  ".join((heading, *_key_lines(state))))
    _note_tenants(state.key, output)


def _key_lines(state: KeyState) -> Iterator[str]:
    own = key_options(state.own)
    for name, value in key_options(state.limits).items():
        source = "its own" if own[name] else "the default"
        yield f"{name.replace('_', ' ')}: {value or 'unlimited'} ({source})"
    yield from (f"now: {text}" for text in key_use(state))


def _note_tenants(name: str | None, output: Output) -> None:
    """Warn that a plain name is not a tenant's, because in a filter it matches every tenant's."""
    if name is None or not separates_names() or current_suffix() or suffix_of(name):
        return
    command = "run `manage.py tenant_command mqlite … --schema=NAME`, or " if has_schemas() else ""
    output.note(
        f"This applies only to calls without a tenant. For a tenant's, {command}pass the name "
        "with its suffix, as `mqlite stats` shows it."
    )


def _add_scope_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("queues", nargs="+", metavar="QUEUE", help="names of the queues")
    add("--key", metavar="KEY", help="only this limit key")
    add("--group", metavar="ID", help="only this group")


def _add_pause_arguments(parser: ArgumentParser) -> None:
    _add_scope_arguments(parser)
    text = "end at this time, or after this duration: 2030-01-05T09:00, 10m (default: no end)"
    parser.add_argument("--until", type=time_or_seconds, metavar="TIME", help=text)
    parser.add_argument("--reason", default="", metavar="TEXT", help="a note for other operators")


def _queues_and_scope(options: Options) -> tuple[list[Queue], dict[str, Any]]:
    """Return all queues before any is changed, because one of them may be unknown."""
    if options["key"] is not None and options["group"] is not None:
        raise CommandError("Pass either --key or --group, not both: a pause has one scope.")
    manager = Queue.objects.db_manager(options["database"])
    queues = [manager.named(name) for name in dict.fromkeys(options["queues"])]
    return queues, {"key": options["key"], "group": options["group"]}


def _subject(queue: Queue, scope: Mapping[str, Any]) -> str:
    text = scope_text(**scope)
    return f"{text[0].upper()}{text[1:]} of queue {queue.name}" if text else f"Queue {queue.name}"


def _pause(options: Options, output: Output) -> None:
    queues, scope = _queues_and_scope(options)
    using, documents, lines = Queue.objects.db_manager(options["database"]).database, [], []
    for queue in queues:
        changed = queue.pause(**scope, until=options["until"], reason=options["reason"])
        pauses = [pause._replace(**scope) for pause in pauses_of(using, queue.name, **scope)]
        documents.append(_document(queue, scope, pauses, paused=True, changed=changed))
        done = "paused" if changed else "was already paused"
        lines.append(f"{_subject(queue, scope)} {done}{''.join(map(pause_terms, pauses[:1]))}.")
        lines += [f"  also paused{pause_terms(pause)}" for pause in pauses[1:]]
    output.answer({"queues": documents}, "\n".join(lines))
    _note_tenants(options["key"] or options["group"], output)


def _resume(options: Options, output: Output) -> None:
    queues, scope = _queues_and_scope(options)
    documents, lines = [], []
    for queue in queues:
        changed = queue.resume(**scope)
        others = _overlapping(queue.pauses(), **scope)
        documents.append(_document(queue, scope, others, paused=False, changed=changed))
        lines.append(f"{_subject(queue, scope)} {'resumed' if changed else 'was not paused'}.")
        lines += [
            f"  still in effect: {'' if pause.scope else 'queue '}{pause_text(pause)}"
            for pause in others[:MAX_OTHER_PAUSES]
        ]
        if others[MAX_OTHER_PAUSES:]:
            lines.append(f"  `mqlite limit {queue.name}` lists further pauses.")
    output.answer({"queues": documents}, "\n".join(lines))
    _note_tenants(options["key"] or options["group"], output)


def _overlapping(pauses: Sequence[Pause], *, key: str | None, group: str | None) -> list[Pause]:
    """Return the pauses that can hold work of this scope. A call has one key and one group."""
    return [pause for pause in pauses if not ((key and pause.key) or (group and pause.group))]


def _document(
    queue: Queue, scope: Mapping[str, Any], pauses: Sequence[Pause], **facts: bool
) -> dict[str, Any]:
    return {"queue": queue.name, **facts, **scope, "pauses": list(map(pause_document, pauses))}


# fmt: off
SUBCOMMANDS = (
    Subcommand("limit", "Show or change the limits of a queue, or of one limit key.",
        _limit, _add_limit_arguments, "mqlite limit orders --rate 50/s --rate 3000/min"),
    Subcommand("pause", "Pause queues, a key or a group, so that no new task starts.",
        _pause, _add_pause_arguments, "mqlite pause orders --key customer-9 --until 10m"),
    Subcommand("resume", "Let the tasks of paused queues, keys or groups start again.",
        _resume, _add_scope_arguments, "mqlite resume orders"),
)
# fmt: on

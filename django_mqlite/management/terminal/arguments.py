"""Subcommands, the arguments that several of them take, and the types of their values."""

import math
import re
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError
from django.db import connections

from django_mqlite.managers import MessageManager
from django_mqlite.models import Message
from django_mqlite.operations.dead_letters import per_second
from django_mqlite.queue.support import message_ids
from django_mqlite.queue.support.states import LISTED_STATES, state_name
from django_mqlite.tenants.schemas import current_schema
from django_mqlite.timing import MAX_DURATION_MS, check_length, milliseconds, seconds_in
from django_mqlite.utils.task_terms import NAMES
from django_mqlite.utils.validation import MAX_INTEGER, encode_text

from .output import Output

type Options = Mapping[str, Any]
"""The parsed command line."""


@dataclass(frozen=True, slots=True)
class Subcommand:
    """A subcommand of `manage.py mqlite`; `example` is a call without `manage.py`."""

    name: str
    help: str
    run: Callable[[Options, Output], None]
    add_arguments: Callable[[ArgumentParser], None]
    example: str
    prints_json: bool = True
    needs_migrate: bool = True
    """False if it works before `migrate` has upgraded the tables, or checks them itself."""


def names(value: str | Iterable[str]) -> tuple[str, ...]:
    """Return the unique names in a comma-separated str, or in a sequence from call_command()."""
    items = value.split(",") if isinstance(value, str) else value
    return tuple(dict.fromkeys(name.strip() for name in items if name.strip()))


def queue_names(value: str | Iterable[str]) -> tuple[str, ...]:
    """Return the names as names() does; raise ArgumentTypeError for a text without a name."""
    found = names(value)
    if isinstance(value, str) and not found:
        raise ArgumentTypeError(
            f"Invalid list of queues {value!r}: name at least one queue, or leave out the option."
        )
    return found


def count(text: str, *, minimum: int = 1, maximum: int = MAX_INTEGER) -> int:
    """Return a whole number from `minimum` to `maximum`, by default the largest of the database."""
    is_number = text.isascii() and text.isdecimal() and len(text) < 20
    if not (is_number and minimum <= int(text) <= maximum):
        raise ArgumentTypeError(
            f"Invalid number {text!r}: use a whole number from {minimum} to {maximum}."
        )
    return int(text)


def _check_length(text: str, name: str) -> None:
    try:
        check_length(text, name)
    except ValueError as error:
        raise ArgumentTypeError(f"{error}.") from None


def seconds(text: str, *, minimum_ms: int = 0) -> float:
    """Return the seconds of a duration such as 90, 500ms, 15m, 1h30m, 2d or 1w."""
    _check_length(text, "A duration")
    value = seconds_in(text)
    if value is None:
        raise ArgumentTypeError(
            f"Invalid duration {text!r}: use seconds, or a number with a unit, such as 90s, 15m, "
            "2h or 7d, of at most 100 years."
        )
    if not minimum_ms / 1000 <= value <= MAX_DURATION_MS / 1000:
        lower_limit = f"at least {minimum_ms / 1000:g} s and " if minimum_ms else ""
        raise ArgumentTypeError(f"Invalid duration {text!r}: use {lower_limit}at most 100 years.")
    return value


def duration(text: str) -> timedelta:
    """Return a duration of at least a millisecond."""
    return timedelta(milliseconds=milliseconds(seconds(text, minimum_ms=1), "duration"))


def interval(text: str) -> float:
    """Return the seconds between two queries: at least 0.1, to limit the load."""
    return seconds(text, minimum_ms=100)


def rate(text: str) -> float:
    """Return a positive number of messages per second, also for a rate such as 100/min."""
    _check_length(text, "A rate")
    try:
        value = per_second(text) if "/" in text or "per" in text else float(text)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise ArgumentTypeError(
            f"Invalid rate {text!r}: use a positive number per second, or a rate such as 100/min."
        )
    return value


def name_and_value(text: str) -> tuple[str, str]:
    """Return the name and the value of a property or an argument."""
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise ArgumentTypeError(f"Invalid value {text!r}: use NAME=VALUE.")
    return name, value


def stored_name(text: str) -> str:
    """Return the stored name of an error or a reason, which a task may show in other words."""
    return next((stored for stored, shown in NAMES.items() if shown == text), text)


def state(text: str) -> str:
    """Return a stored state or a part of one, by its name in the output, the admin or Django."""
    try:
        return state_name(text)
    except ValueError:
        raise ArgumentTypeError(f"Invalid state {text!r}: use one of {LISTED_STATES}.") from None


def check_text(options: Options) -> None:
    """Raise CommandError for bytes on the command line that are not text."""
    for option in options.values():
        for value in option if isinstance(option, list) else [option]:
            if isinstance(value, str | Path):
                try:
                    encode_text(str(value), "an argument")
                except ValueError as error:
                    raise CommandError(str(error)) from error


def add_database(parser: ArgumentParser) -> None:
    """Add [--database ALIAS]."""
    parser.add_argument(
        "--database",
        choices=tuple(connections),
        help="alias of the queues' database (default: as the database routers choose)",
    )


def add_skip_checks(parser: ArgumentParser) -> None:
    """Add [--skip-checks], for commands that run the checks themselves."""
    parser.add_argument("--skip-checks", action="store_true", help="skip the system checks")


def add_yes(parser: ArgumentParser) -> None:
    """Add [--yes]."""
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")


IDS = "task numbers as `mqlite list` shows them, or result ids"


def add_ids(parser: ArgumentParser) -> None:
    """Add ID …, which may be message ids."""
    parser.add_argument("ids", nargs="+", metavar="ID", help=IDS)


def add_id(parser: ArgumentParser) -> None:
    """Add ID, which may be a message id."""
    text = "task number as `mqlite list` shows it, or result id"
    parser.add_argument("id", metavar="ID", help=text)


def sequence_number(messages: MessageManager[Message], given: str, *, other_names: str = "") -> int:
    """Return the sequence number: `given` itself if it is a number, otherwise a message id.

    `#17` is 17, as the commands print it, unless a message has that message id. Raises CommandError
    if no message has the message id, and ValueError if several have it.
    """
    if given.isascii() and given.isdecimal():
        try:
            id = count(given)
        except ArgumentTypeError as error:
            raise CommandError(str(error)) from error
        if (schema := current_schema()) and not messages.filter(pk=id).exists():
            raise CommandError(f"The tenant {schema!r} has no #{id}.")
        return id
    if (number := message_ids.sequence_number(messages.connection, given)) is not None:
        return number
    if re.fullmatch(r"#[0-9]+", given):
        return sequence_number(messages, given[1:])
    raise CommandError(
        f"Nothing has the id {given!r}{other_names}. Deleted work can only be found by its number."
    )


def sequence_numbers(messages: MessageManager[Message], given: Iterable[str]) -> list[int]:
    """Return the sequence number of each of these, once. Raises as sequence_number() does."""
    return list(dict.fromkeys(sequence_number(messages, id) for id in given))

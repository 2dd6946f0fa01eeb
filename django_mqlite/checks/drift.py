"""System checks that compare the settings and the code with the database."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields
from typing import Any

from django.core.checks import CheckMessage, Error, Warning
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import OperationalError

from ..conf import get_settings
from ..exceptions import MigrationRequired
from ..extensions import optional_apps
from ..extensions.tasks import queue_settings, required_queues
from ..handlers.periodic import all_schedules, may_lack_schedules
from ..limits import Rates
from ..store import VENDORS, for_connection
from ..transactions.schema_check import missing_app_table, needs_migration, schema_differences
from ..types import OrderingMode, QueueConfig, rates_of
from ..utils.engines import engine_of
from ..utils.formatting import format_exact_duration, format_ticks
from ..utils.validation import OPTION_NAMES, suggestion
from . import queried_connection, without_opening_pool
from .settings import imported_handlers, schedules_are_valid
from .sqlite import check_journal_mode
lazy from ..queue import workers
lazy from ..schedules import control

DECLARE_QUEUE = (
    "Correct the name, or declare the queue in MQLITE['QUEUES'] and run `manage.py migrate`."
)
REPAIR_GROUPS = (
    "UPDATE mqlite_messages SET blocked = 0 WHERE id IN (SELECT min(id) FROM mqlite_messages "
    "WHERE line IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled') "
    "GROUP BY queue, line HAVING min(blocked) = 1);"
)
"""The statement that an operator runs on SQLite to give each group a claimable message again."""


@without_opening_pool()
def check_database(databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check that the database can be opened, and has the tables and queues that the code needs."""
    connection = queried_connection(databases, *VENDORS)
    if connection is None:
        return []
    alias, is_file = connection.alias, not engine_of(connection).is_remote
    try:
        if needs_migration(connection):  # an error would stop `migrate` itself
            hint = (
                "Stop the workers, run `manage.py migrate`, and then restart your processes. This "
                "warning is expected in the output of `migrate` itself."
            )
            return [Warning(str(MigrationRequired(alias)), hint=hint, id="mqlite.W020")]
        return [
            *(check_journal_mode(connection) if is_file else ()),
            *_check_schema(connection),
            *_check_used_queues(connection),
        ]
    except OperationalError as error:
        return [
            Error(
                f"Database {alias!r} cannot be opened: {error}",
                hint="Check NAME in DATABASES: the directory must exist, and this user must be "
                "able to read and write both the directory and the file."
                if is_file
                else "Check DATABASES, and that the server is running and accepts this user.",
                id="mqlite.E004",
            )
        ]


def _check_schema(connection: BaseDatabaseWrapper) -> list[CheckMessage]:
    differences = schema_differences(connection)
    if not differences:
        if (missing := missing_app_table(connection)) is None:
            return []
        hint = "Workers do not start until then. This warning is expected from `migrate` itself."
        text = str(MigrationRequired(connection.alias, missing))
        return [Warning(text, hint=hint, id="mqlite.W020")]
    commands = (
        f"`manage.py sqlmigrate {label} 0001`" for label in ("django_mqlite", *optional_apps())
    )
    hint = (
        "Work may be stored and never run. Restore a backup, or create what is missing "
        f"in `manage.py dbshell`; {' or '.join(commands)} prints the statements, and 0007 "
        "has those for limit keys and turns"
    )
    if connection.vendor == "sqlite":
        hint += f". If a trigger was missing, also stop all workers and run: {REPAIR_GROUPS}"
    else:  # the reaper repairs the groups
        hint += ". Take each function from the last migration that defines it."
    return [
        Error(
            f"The queue's tables in database {connection.alias!r} differ from what their "
            f"migrations created: {'; '.join(differences)}.",
            hint=hint,
            id="mqlite.E010",
        )
    ]


def _check_used_queues(connection: BaseDatabaseWrapper) -> Iterator[CheckMessage]:
    """Check that the queues of the handlers and schedules exist or are declared."""
    known = {*get_settings().queues, *required_queues(), *_existing_queues(connection)}
    if not known:
        return
    for queue, handler in imported_handlers().items():
        if queue not in known:
            yield Warning(
                f"{handler.path} handles queue {queue!r}, which does not exist and is not in "
                f"MQLITE['QUEUES']{suggestion(queue, known)}.",
                hint=f"{DECLARE_QUEUE} Until then, workers serve only the other queues.",
                id="mqlite.W004",
            )
    for schedule in all_schedules().values() if schedules_are_valid() else ():
        if schedule.task is None and schedule.queue not in known:
            yield Warning(
                f"Schedule {schedule.name!r} enqueues messages in queue {schedule.queue!r}, which "
                "does not exist and is not in "
                f"MQLITE['QUEUES']{suggestion(schedule.queue, known)}.",
                hint=f"{DECLARE_QUEUE} Until then, the schedule fails and is retried every minute.",
                id="mqlite.W015",
            )


def _existing_queues(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the queues of the database; there are none before the first migrate."""
    if "mqlite_queues" not in connection.introspection.table_names():
        return []
    store = for_connection(connection)
    return store.queues.queue_names()


@without_opening_pool()
def check_drift(databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check for settings that `migrate` cannot apply, or has not applied yet."""
    connection = queried_connection(databases, *VENDORS)
    if connection is None:
        return []
    try:
        tables = connection.introspection.table_names()
        if "mqlite_queues" not in tables or needs_migration(connection):
            return []
        messages = [*_check_declared_queues(connection), *_check_schedules(connection.alias)]
    except OperationalError:
        return []  # check_database reports the error
    # W016 advises `migrate`. Django runs the checks before pre_migrate, and passes them no command.
    is_migrating = sys.argv[1:2] == ["migrate"] and {"--check", "--plan"}.isdisjoint(sys.argv)
    return [message for message in messages if not (is_migrating and message.id == "mqlite.W016")]


def _check_declared_queues(connection: BaseDatabaseWrapper) -> Iterator[CheckMessage]:
    declared = get_settings().queues
    store = for_connection(connection)
    for name in sorted(declared.keys() | required_queues()):
        owner = store.queues.name_owner(name)
        if owner == "a topic" or (owner == "a subscription" and name in declared):
            yield _taken(name, owner)
        elif name in declared:
            yield from _check_queue(connection, name, declared[name])
        elif owner is None:
            yield _missing(connection, name, queue_settings()[name])


def _taken(name: str, owner: str) -> CheckMessage:
    hint = (
        "Remove it from MQLITE['QUEUES'], and set its options with "
        f"Queue.objects.configure({name!r}, …)."
    )
    if owner == "a topic":
        hint = "Choose another name for the queue: queues and topics share one namespace."
    return Error(
        f"Queue {name!r} is declared in the settings, but {owner} has this name: `migrate` fails.",
        hint=hint,
        id="mqlite.E012",
    )


def _check_queue(
    connection: BaseDatabaseWrapper, name: str, config: QueueConfig
) -> Iterator[CheckMessage]:
    store = for_connection(connection)
    stored = store.queues.queue_config(name)
    if stored is None:
        yield _missing(connection, name, "MQLITE['QUEUES']")
    elif _cannot_change_order(connection, name, stored, config):
        yield Error(
            f"Queue {name!r} is {stored.ordering_mode} and not empty, but "
            f"MQLITE['QUEUES'] declares {config.ordering_mode}: `migrate` fails.",
            hint=f"Declare {stored.ordering_mode} until the queue is empty. Let workers finish "
            "its work and retry or purge what has failed, or delete both with "
            f"`manage.py mqlite empty {name}`. Alternatively, declare a new queue with the other "
            "mode.",
            id="mqlite.E013",
        )
    elif differences := _differences(stored, config):
        yield Warning(
            f"Queue {name!r} in database {connection.alias!r} differs from MQLITE['QUEUES']: "
            f"{', '.join(differences)}.",
            hint="`manage.py migrate` applies the settings. If the queue was changed on purpose, "
            "change the settings.",
            id="mqlite.W016",
        )


def _missing(connection: BaseDatabaseWrapper, name: str, where: str) -> CheckMessage:
    return Warning(
        f"Queue {name!r} is in {where}, but not in database {connection.alias!r}.",
        hint="`manage.py migrate` creates it.",
        id="mqlite.W016",
    )


def _cannot_change_order(
    connection: BaseDatabaseWrapper, name: str, stored: QueueConfig, config: QueueConfig
) -> bool:
    strict = OrderingMode.STRICT_FIFO
    if (stored.ordering_mode == strict) == (config.ordering_mode == strict):
        return False
    store = for_connection(connection)
    row = store.queues.ordering(name)
    return bool(row and row[1])


def _differences(stored: QueueConfig, config: QueueConfig) -> list[str]:
    """Return a text for each option that differs, with the value of the database first."""
    before, after = _options(stored), _options(config)
    return [
        f"{OPTION_NAMES.get(name, name)} is {before[name]} instead of {after[name]}"
        for name in before
        if before[name] != after[name]
    ]


def _options(config: QueueConfig) -> dict[str, str]:
    """Return the options as in the settings."""
    options = {
        field.name.removesuffix("_ms"): _text(field.name, getattr(config, field.name))
        for field in fields(config)
        if field.name != "kind" and "rate" not in field.name
    }
    options["max_attempts"] = options.pop("max_delivery_count")
    return options | {name: _rates_text(rates) for name, rates in rates_of(config).items()}


def _rates_text(rates: Rates) -> str:
    """Put several rates in brackets, because commas also separate the options."""
    return f"[{rates}]" if len(rates) > 1 else str(rates.as_option)


def _text(name: str, value: Any) -> str:
    if name.startswith("dlq_") and value <= 0:
        return "None" if value else "'inherit'"
    if name.startswith("max_in_flight"):
        return str(value or None)
    if name in ("dead_letter_on_expire", "fair"):
        return str(bool(value))
    return format_exact_duration(value) if name.endswith("_ms") else str(value)


def _check_schedules(alias: str) -> Iterator[CheckMessage]:
    """Compare with the schedules of the running workers; the next worker to start stores its own.

    Without a running worker there is nothing to restart.
    """
    if not schedules_are_valid() or not any(worker.reaps for worker in workers.live_workers(alias)):
        return
    current = {name: schedule.ticks.text for name, schedule in all_schedules().items()}
    stored = control.stored_definitions(alias)
    if may_lack_schedules():  # they keep their records, and a restart would change nothing
        stored = {name: text for name, text in stored.items() if name in current}
    if differences := _schedule_differences(stored, current):
        yield Warning(
            f"The recurring schedules of the running workers differ from those in this code: "
            f"{', '.join(differences)}.",
            hint="Restart the workers and `runreaper`.",
            id="mqlite.W017",
        )


def _schedule_differences(stored: Mapping[str, str], current: Mapping[str, str]) -> list[str]:
    texts = []
    for name in sorted(stored.keys() | current.keys()):
        if name not in stored:
            texts.append(f"{name!r} is new")
        elif name not in current:
            texts.append(f"{name!r} was removed")
        elif stored[name] != current[name]:
            before, after = format_ticks(stored[name]), format_ticks(current[name])
            texts.append(f"{name!r} is {before} instead of {after}")
    return texts

"""System checks of the settings, the handlers and the database.

Every hint contains the cure and names no page, because the manual is not installed with the wheel.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from django.core.checks import CheckMessage, Error, Tags, Warning, register
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.utils import OperationalError

from ..conf import InvalidSettings, get_settings
from ..exceptions import HandlersNotImported, MigrationRequired
from ..handlers import Handler, get_handlers, prepare_task, queues_of_kinds
from ..handlers.periodic import all_schedules
from ..message import new_message
from ..routers import queue_alias
from ..schedules import Schedule
from ..schedules.cron import Cron
from ..schedules.cron_spellings import surprises
from ..schema import needs_migration, schema_differences
from ..sqlite3.driver import has_wal_reset_bug
from ..store import VENDORS, for_connection
from ..utils.validation import suggestion

OLDEST_SQLITE = (3, 37, 0)  # STRICT tables

WAITING_MODES = ("IMMEDIATE", "EXCLUSIVE")
"""The modes in which a transaction waits for the write lock before it reads."""

INSTALL_SQLITE = (
    "install the extra `sqlite` (pip install 'django-mqlite[sqlite]'), which provides a current "
    "SQLite for the ENGINE 'django_mqlite.sqlite3'"
)
USE_ENGINE = (
    "Set ENGINE to 'django_mqlite.sqlite3'. With Django's own engine, set OPTIONS to "
    "django_mqlite.conf.sqlite_options()."
)
DECLARE_QUEUE = (
    "Correct the name, or declare the queue in MQLITE['QUEUES'] and run `manage.py migrate`."
)
REPAIR_GROUPS = (
    "UPDATE mqlite_messages SET blocked = 0 WHERE id IN (SELECT min(id) FROM mqlite_messages "
    "WHERE line IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled') "
    "GROUP BY queue, line HAVING min(blocked) = 1);"
)
"""The statement that an operator runs on SQLite to give each group a claimable message again."""


_checked: ContextVar[str | None] = ContextVar("mqlite_checked", default=None)


@contextmanager
def checking(alias: str) -> Iterator[None]:
    """Run the checks on this database instead of the routers' choice."""
    token = _checked.set(alias)
    try:
        yield
    finally:
        _checked.reset(token)


def checked_alias() -> str:
    """Return the alias of the database to check."""
    return _checked.get() or queue_alias()


@register("mqlite")
def check_settings(**_: Any) -> list[CheckMessage]:
    """Check that MQLITE is valid."""
    hint = "Correct this entry of MQLITE in your settings, or remove it to use the default."
    try:
        get_settings()
    except InvalidSettings as error:
        return [Error(mistake, hint=hint, id="mqlite.E001") for mistake in error.mistakes]
    except ImproperlyConfigured as error:
        return [Error(str(error), hint=hint, id="mqlite.E001")]
    return []


@register("mqlite")
def check_handlers(**_: Any) -> list[CheckMessage]:
    """Check that the handlers can be imported; a warning, because `migrate` does not need them."""
    if not settings_are_valid():
        return []
    try:
        get_handlers()
    except HandlersNotImported as error:
        return [
            Warning(
                str(error),
                hint="Correct the error; no worker can start until then. If the module serves "
                "another purpose, list your handler modules in MQLITE['HANDLERS'], so that no "
                "others are imported.",
                id="mqlite.W013",
            )
        ]
    return []


@register("mqlite")
def check_schedules(**_: Any) -> list[CheckMessage]:
    """Check that schedules have unique names, and that their targets can be enqueued."""
    if not settings_are_valid() or check_handlers():
        return []
    try:
        schedules = all_schedules()
    except ImproperlyConfigured as error:
        hint = (
            "Give each schedule its own name, and apply @periodic to a task or to the handler of "
            "one queue."
        )
        return [Error(str(error), hint=hint, id="mqlite.E011")]
    return [error for schedule in schedules.values() for error in _check_target(schedule)]


def _check_target(schedule: Schedule) -> Iterator[CheckMessage]:
    try:
        if schedule.task is not None:
            prepare_task(schedule)
        else:
            new_message(
                schedule.target,
                schedule.data,
                max_body_bytes=get_settings().max_body_bytes,
                **schedule.options,
            )
    except Exception as error:  # noqa: BLE001 - the project's task modules may raise anything
        target = "message" if schedule.task is None else "task"
        yield Error(
            f"Schedule {schedule.name!r} cannot enqueue its {target}: {error}",
            hint=f"Correct the schedule's {target} or its options in @periodic or "
            "MQLITE['SCHEDULES'].",
            id="mqlite.E011",
        )


@register("mqlite")
def check_cron_expressions(**_: Any) -> list[CheckMessage]:
    """Check for valid cron expressions that probably do not mean what their author meant."""
    if not settings_are_valid() or check_handlers() or check_schedules():
        return []
    return [
        Warning(
            f"Schedule {name!r}: {schedule.ticks.expression!r} {surprise}.",
            hint="Correct the expression. If it is what you intend, add 'mqlite.W027' to "
            "SILENCED_SYSTEM_CHECKS.",
            id="mqlite.W027",
        )
        for name, schedule in all_schedules().items()
        if isinstance(schedule.ticks, Cron)
        for surprise in surprises(schedule.ticks.expression)
    ]


def imported_handlers() -> Mapping[str, Handler]:
    """Return the handlers, or {} if check_handlers reports an error."""
    return {} if check_handlers() else get_handlers()


def settings_are_valid() -> bool:
    """Return whether the settings are valid, which the other checks require."""
    return not check_settings()


@register("mqlite")
def check_engine(**_: Any) -> list[CheckMessage]:
    """Check for a supported database; on SQLite for its version and IMMEDIATE transactions."""
    if not settings_are_valid():
        return []
    connection: Any = connections[checked_alias()]
    if connection.vendor not in VENDORS:
        return [
            Error(
                f"The queue needs SQLite or PostgreSQL; database {connection.alias!r} is "
                f"{connection.vendor}.",
                hint="Add a SQLite or PostgreSQL database to DATABASES, set MQLITE['DATABASE'] to "
                "its alias, and add 'django_mqlite.routers.MqliteRouter' to DATABASE_ROUTERS. "
                "Messages are then not part of the transactions that write your own rows.",
                id="mqlite.E002",
            )
        ]
    messages = _check_router()
    if connection.vendor == "sqlite":
        messages += [*_check_version(connection), *_check_transaction_mode(connection)]
    return messages


def _check_router() -> list[CheckMessage]:
    configured, alias = get_settings().database, queue_alias()
    if configured in (None, alias):
        return []
    return [
        Warning(
            f"MQLITE['DATABASE'] is {configured!r}, but the queue's tables are in {alias!r}.",
            hint="Add 'django_mqlite.routers.MqliteRouter' at the start of DATABASE_ROUTERS.",
            id="mqlite.W005",
        )
    ]


def _check_version(connection: Any) -> list[CheckMessage]:
    version = connection.Database.sqlite_version_info
    text = ".".join(map(str, version))
    if version < OLDEST_SQLITE:
        return [
            Error(
                f"SQLite {text} has no STRICT tables: 3.37 or later is required.",
                hint=f"Use a Python with a newer SQLite, or {INSTALL_SQLITE}.",
                id="mqlite.E003",
            )
        ]
    if has_wal_reset_bug(version):
        return [
            Warning(
                f"SQLite {text} has the WAL-reset bug, which later versions fix. The queue works, "
                "but in very rare cases concurrent writes can corrupt any database in WAL mode.",
                hint=f"Before you go into production, {INSTALL_SQLITE}. Or use a Python with "
                "SQLite 3.53 or later (3.51.3, 3.50.7 and 3.44.6 also have the fix). To accept the "
                "risk, add 'mqlite.W001' to SILENCED_SYSTEM_CHECKS.",
                id="mqlite.W001",
            )
        ]
    return []


def mode_of(connection: Any) -> str:
    """Return the transaction mode; only the connection knows the default of its engine."""
    connection.get_connection_params()  # opens nothing
    return str(connection.transaction_mode or "DEFERRED")


def _check_transaction_mode(connection: Any) -> list[CheckMessage]:
    mode = mode_of(connection)
    if mode in WAITING_MODES:
        return []
    return [
        Warning(
            f"Transactions of database {connection.alias!r} begin as {mode}: one that reads and "
            'then writes fails with "database is locked" if another writer got there first.',
            hint=USE_ENGINE,
            id="mqlite.W002",
        )
    ]


@register("mqlite", Tags.database)
def check_database(databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check journal mode, schema and the handlers' queues, if the database may be queried."""
    if not settings_are_valid():
        return []
    alias = checked_alias()
    connection = connections[alias]
    if connection.vendor not in VENDORS or alias not in (databases or ()):
        return []
    is_file = connection.vendor == "sqlite"
    try:
        if needs_migration(connection):  # an error would stop `migrate` itself
            hint = (
                "Stop the workers, run `manage.py migrate`, and start them again. This warning is "
                "expected in the output of `migrate` itself."
            )
            return [Warning(str(MigrationRequired(alias)), hint=hint, id="mqlite.W020")]
        return [
            *(_check_journal_mode(connection) if is_file else ()),
            *_check_schema(connection),
            *_check_handlers(connection),
            *_check_schedules(connection),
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


def _check_journal_mode(connection: Any) -> list[CheckMessage]:
    with connection.cursor() as cursor:
        ((mode,),) = cursor.execute("PRAGMA journal_mode").fetchall()
    if mode in ("wal", "memory"):
        return []
    return [
        Warning(
            f"Database {connection.alias!r} is in journal mode {mode}: readers block the writer.",
            hint=USE_ENGINE,
            id="mqlite.W003",
        )
    ]


def _check_schema(connection: Any) -> list[CheckMessage]:
    differences = schema_differences(connection)
    if not differences:
        return []
    hint = (
        "Messages may be stored and never delivered. Restore a backup, or create what is missing "
        "in `manage.py dbshell`; `manage.py sqlmigrate django_mqlite 0001` prints the statements"
    )
    if connection.vendor == "sqlite":
        hint += f". If a trigger was missing, also stop all workers and run: {REPAIR_GROUPS}"
    else:  # the reaper repairs the groups
        hint += ". Take functions from migration 0003 if it redefines them."
    return [
        Error(
            f"The queue's tables in database {connection.alias!r} differ from what their "
            f"migrations created: {'; '.join(differences)}.",
            hint=hint,
            id="mqlite.E010",
        )
    ]


def _known_queues(connection: Any) -> set[str]:
    return {*get_settings().queues, *queues_of_kinds(), *_existing_queues(connection)}


def _check_schedules(connection: Any) -> list[CheckMessage]:
    if check_handlers() or check_schedules():
        return []
    known = _known_queues(connection)
    return [
        Warning(
            f"Schedule {schedule.name!r} enqueues messages in queue {schedule.queue!r}, which does "
            f"not exist and is not in MQLITE['QUEUES']{suggestion(schedule.queue, known)}.",
            hint=f"{DECLARE_QUEUE} Until then, the schedule fails and is retried every minute.",
            id="mqlite.W015",
        )
        for schedule in all_schedules().values()
        if known and schedule.task is None and schedule.queue not in known
    ]


def _check_handlers(connection: Any) -> list[CheckMessage]:
    known = _known_queues(connection)
    return [
        Warning(
            f"{handler.path} handles queue {queue!r}, which does not exist and is not in "
            f"MQLITE['QUEUES']{suggestion(queue, known)}.",
            hint=f"{DECLARE_QUEUE} Until then, workers serve only the other queues.",
            id="mqlite.W004",
        )
        for queue, handler in imported_handlers().items()
        if known and queue not in known
    ]


def _existing_queues(connection: Any) -> list[str]:
    """Return the queues of the database; there are none before the first migrate."""
    if "mqlite_queues" not in connection.introspection.table_names():
        return []
    store = for_connection(connection)
    return store.queues.queue_names(connection)

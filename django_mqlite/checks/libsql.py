"""System checks of a libSQL server, which those of SQLite call."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Error, Warning
from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import get_settings

MAX_BODY_BYTES = 2 * 1024 * 1024
SYNCHRONOUS_FULL = 2


def check_body_limit(connection: BaseDatabaseWrapper) -> Iterator[CheckMessage]:
    if get_settings().max_body_bytes > MAX_BODY_BYTES:
        yield Error(
            f"MQLITE['MAX_BODY_BYTES'] is too large for database {connection.alias!r}: a libSQL "
            "server limits a row to 5 MB, and a task's row has its arguments and its result.",
            hint=f"Set it to at most {MAX_BODY_BYTES:_}.",
            id="mqlite.E026",
        )


def check_durability(connection: BaseDatabaseWrapper, synchronous: int) -> Iterator[CheckMessage]:
    if synchronous < SYNCHRONOUS_FULL:
        yield Warning(
            f"The libSQL server of database {connection.alias!r} commits without waiting for its "
            "disk: a power failure there can lose committed work.",
            hint="Set the database's durability_mode to 'strong' through sqld's admin API, after "
            "each start of the server. If your provider makes commits durable in another way, "
            "add 'mqlite.W008' to SILENCED_SYSTEM_CHECKS.",
            id="mqlite.W008",
        )

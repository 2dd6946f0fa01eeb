"""Acquire strong locks on PostgreSQL without stopping the site.

While a transaction waits for such a lock, every enqueue waits behind it. So it waits only briefly,
releases the locks that it has acquired so far, and tries again after a pause.
"""

import math
import time
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import NamedTuple

from django.db import OperationalError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

BRIEF_WAIT, PAUSE = 0.2, 1.0
"""Seconds of an attempt, and between two attempts."""

LONG_WAIT = 3.0
"""Seconds of a long attempt. Slow transactions may always overlap, and PostgreSQL detects a
deadlock or cancels autovacuum only after `deadlock_timeout`, which is 1 s by default."""

LOCK_NOT_AVAILABLE, DEADLOCK = "55P03", "40P01"

READ_TIMEOUTS = """
    SELECT setting::float / 1000 FROM pg_settings
     WHERE name IN ('lock_timeout', 'statement_timeout', 'idle_in_transaction_session_timeout')
     ORDER BY name
"""

# The settings end with the transaction, so they pass through a pooler.
SET_TIMEOUTS = """
    SELECT set_config('lock_timeout', %s, true),
           set_config('idle_in_transaction_session_timeout', %s, true)
"""


class Timeouts(NamedTuple):
    """The settings of a session in seconds; 0 means no limit."""

    idle: float
    lock: float
    statement: float


def read_timeouts(connection: BaseDatabaseWrapper) -> Timeouts:
    """Return the timeouts that apply to the connection now."""
    with connection.cursor() as cursor:
        cursor.execute(READ_TIMEOUTS)
        return Timeouts(*(seconds for (seconds,) in cursor.fetchall()))


def sqlstate_of(error: BaseException) -> str | None:
    """Return PostgreSQL's code of the error, or None."""
    return getattr(error.__cause__, "sqlstate", None)


def waits_of_migration(own: Timeouts) -> list[float]:
    """Begin with brief attempts, because each one delays every enqueue of the site."""
    longest = min(own.lock or math.inf, own.statement / 2 or math.inf)
    return [min(wait, longest) for wait in [BRIEF_WAIT] * 19 + [LONG_WAIT]]


def waits_of_queue_change() -> list[float]:
    """Begin with a long attempt, because a caller is waiting and only one queue is delayed."""
    return [LONG_WAIT] + [BRIEF_WAIT] * 7


def with_brief_waits(
    connection: BaseDatabaseWrapper,
    attempt: Callable[[], object],
    *,
    waits: Sequence[float],
    limit: float,
    on_wait: Callable[[], object],
    retried: tuple[str, ...] = (LOCK_NOT_AVAILABLE,),
) -> None:
    """Call `attempt` in a savepoint until it gets its locks; raise its error after `limit` seconds.

    The attempts cycle through `waits`. `on_wait` is called if the first one of a cycle fails.
    """
    deadline = time.monotonic() + limit
    with transaction.atomic(connection.alias, savepoint=False):
        own = read_timeouts(connection)
        for number, planned in cycle(enumerate(waits)):
            wait = min(planned, limit, max(deadline - time.monotonic(), BRIEF_WAIT))
            _set_timeouts(connection, lock=max(wait, 0.001), idle=own.idle and own.idle + PAUSE)
            try:
                with transaction.atomic(connection.alias):
                    attempt()
                break
            except OperationalError as error:
                left = deadline - time.monotonic()
                if left <= 0 or sqlstate_of(error) not in retried:
                    raise
            if number == 0:
                on_wait()
            time.sleep(min(PAUSE, left))
        _set_timeouts(connection, lock=own.lock, idle=own.idle)


def _set_timeouts(connection: BaseDatabaseWrapper, *, lock: float, idle: float) -> None:
    with connection.cursor() as cursor:
        cursor.execute(SET_TIMEOUTS, [f"{lock:.3f}s", f"{idle:.3f}s"])

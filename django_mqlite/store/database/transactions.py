"""Begin a transaction on SQLite; on PostgreSQL, its settings, the time and the notifications."""

from ..base.postgresql_locks import LISTENERS
from ..base.statement import Connection, Statement

BEGIN = Statement("BEGIN IMMEDIATE")
"""Wait for the write lock and begin a transaction, without Django's atomic()."""

READ_COMMITTED = Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
"""Set the isolation level of the transaction that has just begun."""

# The settings end with the transaction, so they pass through a pooler. The last two release the
# locks of a client that disappears between two statements or while it receives large rows.
# Servers on systems other than Linux would log that they do not support the last setting.
LIMIT_WAITS = Statement("""
    SELECT mqlite_now(), set_config('lock_timeout', %(lock)s, true),
           set_config('idle_in_transaction_session_timeout', %(idle)s, true),
           CASE WHEN version() LIKE '%%linux%%'
                THEN set_config('tcp_user_timeout', %(idle)s, true) END
""")


def limit_waits(connection: Connection, *, lock: float, idle: float) -> int:
    """Set the seconds that this transaction may wait for a lock and be idle; return the time."""
    return int(LIMIT_WAITS.value(connection, lock=f"{lock}s", idle=f"{idle}s"))


LIMIT_IDLE = Statement(
    "SELECT mqlite_now(), set_config('idle_in_transaction_session_timeout', %(idle)s, true)"
)


def limit_idle(connection: Connection, *, idle: float) -> int:
    """Set the seconds that this transaction may be idle from now on; return the time."""
    return int(LIMIT_IDLE.value(connection, idle=f"{idle}s"))


# It works with any role and search path, and in a read-only transaction.
LIMIT_WAIT_FOR_COMMIT = Statement("SET LOCAL idle_in_transaction_session_timeout = '10s'")
"""Make the server roll this transaction back if the COMMIT that follows does not arrive."""

# A setting of 0 means no limit.
EXTEND_IDLE = Statement("""
    SELECT set_config('idle_in_transaction_session_timeout', %(idle)s, true)
     WHERE current_setting('idle_in_transaction_session_timeout')::interval
           BETWEEN '1 ms' AND %(idle)s::interval
""")


def extend_idle(connection: Connection, *, idle: float) -> None:
    """Let this transaction be idle for at least these seconds."""
    EXTEND_IDLE.run(connection, idle=f"{idle}s")


SAMPLE_TIME = Statement("SELECT mqlite_now()")


def sample_time(connection: Connection) -> int:
    """Return the time of the server in epoch milliseconds."""
    return int(SAMPLE_TIME.value(connection))


# Undone by the end of the transaction.
SET_TIME = Statement("SELECT set_config('mqlite.now', %(now)s, true), mqlite_now()")


def set_time(connection: Connection, now: int | None) -> int:
    """Set the time of mqlite_now() in this transaction, None for the server's, and return it."""
    ((_, time),) = SET_TIME.all(connection, now="" if now is None else str(now))
    return int(time)


HAS_SESSION_STATE = Statement("""
    SELECT pg_my_temp_schema() <> 0
           AND EXISTS (SELECT FROM pg_class WHERE relnamespace = pg_my_temp_schema())
        OR EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())
""")


def has_session_state(connection: Connection) -> bool:
    """Return whether the session has a temporary table or an advisory lock."""
    return bool(HAS_SESSION_STATE.value(connection))


CHANNEL = "mqlite"

REQUEST_NOTIFICATIONS = f"SELECT pg_advisory_lock_shared({LISTENERS})"
DECLINE_NOTIFICATIONS = f"SELECT pg_advisory_unlock_shared({LISTENERS})"

NOTIFY = Statement(f"NOTIFY {CHANNEL}")
"""Wake the connections that listen on CHANNEL."""

WAITING = "waiting"

ANNOUNCE_WAITING = Statement(f"NOTIFY {CHANNEL}, '{WAITING}'")
"""Report to the connections that listen on CHANNEL that a process waits for results."""

RESULTS_CHANNEL = "mqlite_results"

NOTIFY_RESULTS = Statement(f"NOTIFY {RESULTS_CHANNEL}")
"""Wake the connections that listen on RESULTS_CHANNEL."""

"""Find the messages that were written while the clock was ahead."""

from typing import NamedTuple, Protocol

from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rules import OF_WORKER
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from .calls import ORDERS

OF_QUEUE = "FROM mqlite_messages WHERE queue = q.name AND state ="
SCHEDULED = f"{OF_QUEUE} 'scheduled' AND visible_at > %(after)s"


class FutureMessage(NamedTuple):
    """A message whose last known change, at `written_at`, is dated in the future."""

    id: int
    queue: str
    state: str
    visible_at: int
    worker: str | None
    written_at: int


def future_text(join: str, *, failed_at: str) -> str:
    """Return the text of FUTURE_MESSAGES. `join` adds the `rows` of the queue `q` as `m`.

    A renewal and the reservation of a key's token store no time, but their deadlines imply one.
    """
    delayed_at = f"""$greatest(m.enqueued_at, coalesce({failed_at}, 0),
        CASE WHEN m.turn + m.visible_at = 0 THEN m.visible_at - q.key_rate_period_ms ELSE 0 END)"""
    renewed_at = (
        f"CASE WHEN {OF_WORKER} THEN m.locked_until - q.lock_duration_ms ELSE m.locked_at END"
    )
    samples = (
        (f"{SCHEDULED} ORDER BY visible_at LIMIT 100", delayed_at),
        (f"{SCHEDULED} ORDER BY visible_at DESC LIMIT 100", delayed_at),
        (f"{OF_QUEUE} 'locked' ORDER BY locked_until DESC LIMIT 100", renewed_at),
        (f"{OF_QUEUE} 'active' ORDER BY {ORDERS['active']} LIMIT 1", "m.visible_at"),
    )
    return "UNION ALL".join(
        f"""
        SELECT m.id, q.name, m.state, m.visible_at, m.locked_by, {written_at}
          FROM mqlite_queues AS q {join.format(rows=rows)}
         WHERE NOT q.paused AND {written_at} > %(after)s
        """
        for rows, written_at in samples
    )


class Clock(Subject, Protocol):
    FUTURE_MESSAGES: Statement

    def future_messages(self, *, after: int) -> list[FutureMessage]:
        """Return the messages in a sample of each unpaused queue that are dated after this time."""
        rows = self.FUTURE_MESSAGES.all(self.connection, after=after)
        return sorted(set(map(FutureMessage._make, rows)))


SQLITE_FUTURE = future_text(
    "CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id IN (SELECT id {rows})",
    failed_at="""CASE WHEN json_valid(errors)
                      THEN CAST(json_extract(errors, '$$[#-1].failed_at') AS integer) END""",
)


class SQLiteClock(SQLite, Clock):
    FUTURE_MESSAGES = Template(SQLITE_FUTURE)


POSTGRESQL_FUTURE = future_text(
    """CROSS JOIN LATERAL (
           SELECT id, state, enqueued_at, visible_at, turn, errors, lock_token, locked_by,
                  locked_at, locked_until {rows}) AS m""",
    failed_at="substring(m.errors -> -1 ->> 'failed_at' FROM '^[0-9]{1,15}')::bigint",
)


class PostgreSQLClock(PostgreSQL, Clock):
    FUTURE_MESSAGES = Template(POSTGRESQL_FUTURE)


clock_store = FeatureStore[Clock](SQLiteClock, PostgreSQLClock)

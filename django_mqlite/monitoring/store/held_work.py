"""Separate the due work that keys and groups hold back from the work that waits for a worker.

The cost depends on the due messages and on the pauses, but not on the number of configured keys.
store/key_rules.py describes the rows of mqlite_dedup.
"""

from collections.abc import Collection
from itertools import batched
from typing import NamedTuple, Protocol

from ...limits import KeyLimits, KeyState, Pause, QueueLimits
from ...limits.pauses import end_of
from ...store import FeatureStore, for_connection
from ...store.base.postgresql import PostgreSQL
from ...store.base.rules import IS_HELD, UNFINISHED
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...store.key_rules import FOREVER
from ...store.turns.common import IS_RESERVED, M_STARTS
from ..pace import bursts_at_rate, opens_at
from .key_usage import ACTIVE, DUE_AT, IN_QUEUE, LOCKED, M_KEY

OLDEST_KEYS, KEYS_PER_READ = 1_000, 100
"""The most keys whose rates are examined. Claims set aside the messages of the others."""

ROWS = "FROM mqlite_dedup WHERE queue = {queue} AND key > '{kind}:' AND key < '{kind};'"
PAUSES, ENDS, RESUMES = (
    ROWS.format(queue="%(queue)s", kind=kind) for kind in ("pause", "resume", "resumed")
)

LAST_RESUME = f"""(SELECT coalesce(max(CAST(data_sha256 AS bigint)), 0)
                     {ROWS.format(queue="name", kind="resumed")})"""
"""The time at which a key or a group was last resumed, or 0, given the row of its queue."""

# In a strict_fifo queue, `line` is ''. With `line IN (…)`, PostgreSQL may read all heads each time.
HEAD = f"""(SELECT id FROM mqlite_messages
             WHERE queue = %(queue)s AND line = {{}} AND $unblocked AND {UNFINISHED}
               AND group_id || '' = substr(scope, 7))"""
NOT_A_HEAD = "m.id NOT IN (SELECT id FROM heads WHERE id IS NOT NULL)"
IS_DUE = "m.state = 'scheduled' AND m.visible_at <= %(now)s"

# `holds` has the end of each pause, which may be in the past. `heads` are the messages to which
# those of groups apply; no index of messages has both their key and their group. `parts` has
# several rows for a key, which are grouped instead of joined, so that no plan is quadratic.
# A reserved message (`turn < 0`) is due with its token, and the others of its key wait for it.
PARTS = f"""
    WITH holds AS MATERIALIZED (
        SELECT scope, coalesce(max(ends_at), max(at)) AS free_at
          FROM (SELECT substr(key, 7) AS scope, CAST(NULL AS bigint) AS ends_at, {FOREVER} AS at
                  {PAUSES}
                 UNION ALL
                SELECT substr(key, 24), CAST(substr(key, 8, 15) AS bigint), 0 {ENDS}
                 UNION ALL
                SELECT substr(key, 9), NULL, CAST(data_sha256 AS bigint) {RESUMES}) AS stored
         GROUP BY scope),
    heads AS MATERIALIZED (
        SELECT scope, free_at, coalesce({HEAD.format("substr(scope, 7)")},
                                        {HEAD.format("''")}) AS id
          FROM holds WHERE scope > 'group:' AND scope < 'group;'),
    parts (key, waiting, in_flight, turn, next, group_scope, group_free_at) AS (
        SELECT {M_KEY}, count(*) FILTER (WHERE {ACTIVE}),
               {M_STARTS} FILTER (WHERE {LOCKED} AND {IS_HELD}), min(m.turn),
               CASE WHEN min(m.turn) < 0 THEN min(m.id) FILTER (WHERE {ACTIVE} AND m.turn < 0)
                    ELSE min(m.id) FILTER (WHERE {ACTIVE}) END, '', 0
          FROM {IN_QUEUE} AND %(active)s
           AND ({ACTIVE} AND {NOT_A_HEAD} OR {LOCKED}
                OR m.state || '' = 'scheduled' AND {IS_RESERVED})
         GROUP BY {M_KEY}
         UNION ALL
        SELECT {M_KEY}, count(*), 0, 0, min(m.id), '', 0 FROM mqlite_messages AS m
         WHERE %(untracked)s AND m.queue = %(queue)s AND m.state = 'active' AND $unblocked
           AND m.turn IS NULL AND {NOT_A_HEAD}
         GROUP BY 1
         UNION ALL
        SELECT {M_KEY}, 1, 0, 0, m.id, '', 0 FROM mqlite_messages AS m
         WHERE %(scheduled)s AND m.queue = %(queue)s AND {IS_DUE} AND $unblocked AND {NOT_A_HEAD}
         UNION ALL
        SELECT {M_KEY}, 1, 0, CASE WHEN free_at > %(now)s THEN 0 ELSE coalesce(m.turn, 0) END,
               m.id, scope, free_at
          FROM heads CROSS JOIN mqlite_messages AS m
         WHERE m.id = heads.id
           AND (%(active)s AND {ACTIVE}
                OR %(scheduled)s AND m.state || '' = 'scheduled' AND m.visible_at + 0 <= %(now)s)),
    dated AS (
        SELECT key, waiting, in_flight, turn, next, group_scope, group_free_at, 0 AS key_free_at,
               (SELECT {DUE_AT} FROM mqlite_messages WHERE id = next) AS due_at
          FROM parts
         UNION ALL
        SELECT scope, 0, 0, 0, NULL, '', 0, free_at, NULL FROM holds WHERE scope > 'key:')"""

IS_FREE = "group_free_at <= %(now)s"
FREE_SINCE = "$greatest(due_at, group_free_at)"


def due_by_key_text(own_limit: str) -> str:
    """Return the text of DUE_BY_KEY. `own_limit` reads `max_in_flight` from `data_sha256`.

    It has a row for each key: its messages outside paused groups, since when one could be claimed,
    and its cost. The last two columns are totals: of the messages that could, and of all.
    """
    return f"""{PARTS},
        keys AS (
            SELECT key, sum(waiting) AS waiting, sum(in_flight) AS in_flight,
                   sum(waiting) FILTER (WHERE {IS_FREE}) AS unpaused, max(key_free_at) AS free_at,
                   coalesce(min(next) FILTER (WHERE turn < 0),
                            min(next) FILTER (WHERE {IS_FREE})) AS next,
                   min({FREE_SINCE}) FILTER (WHERE {IS_FREE} AND next IS NOT NULL AND turn < 0)
                       AS reserved_since,
                   min({FREE_SINCE}) FILTER (WHERE {IS_FREE} AND next IS NOT NULL) AS since,
                   min(turn) < 0 AS is_reserved
              FROM dated GROUP BY key HAVING sum(waiting) > 0),
        judged AS MATERIALIZED (
            SELECT key, waiting, unpaused, next, free_at,
                   CASE WHEN free_at > %(now)s THEN NULL
                        WHEN in_flight > 0 AND key > 'key:'
                             AND coalesce((SELECT {own_limit} FROM mqlite_dedup AS own
                                            WHERE own.queue = %(queue)s
                                              AND own.key = 'limits:' || substr(keys.key, 5)),
                                          %(max_in_flight)s) BETWEEN 1 AND in_flight THEN NULL
                        WHEN is_reserved THEN reserved_since
                        ELSE since END AS since
              FROM keys)
        SELECT key, unpaused, due_since, (SELECT cost FROM mqlite_messages WHERE id = next),
               free, total
          FROM (SELECT key, unpaused, next,
                       CASE WHEN since IS NOT NULL THEN $greatest(since, free_at) END AS due_since,
                       sum(unpaused) FILTER (WHERE since IS NOT NULL) OVER () AS free,
                       sum(waiting) OVER () AS total
                  FROM judged
                 ORDER BY 4 NULLS LAST, next LIMIT {OLDEST_KEYS}) AS oldest
         ORDER BY due_since NULLS LAST, next
    """


class DueWork(NamedTuple):
    """The number of due messages that are `held` back, and the longest wait among the others.

    `since` is None if all are held. The next three fields are about the message with that wait.
    """

    held: int
    since: int | None
    cost: int = 0
    max_in_flight: int = 0
    """The concurrency limit of its key."""
    limit_key: str | None = None
    has_untracked: bool = False


class PausedWork(NamedTuple):
    """The first due message of a paused scope."""

    scope: str
    id: int
    due_at: int


class Hold(NamedTuple):
    """The pauses of a key or a group that have not ended, and the end of the last one."""

    pauses: list[Pause]
    free_at: int


class HeldWork(Subject, Protocol):
    DUE_BY_KEY: Statement

    def active_work(self, queue: str, limits: QueueLimits, *, active: int) -> DueWork:
        """Judge the active messages that no group blocks. `active` is their number."""
        total, work = self._due_work(queue, limits, "active")
        if total < active:
            work = self._due_work(queue, limits, "active", "untracked")[1]
        return work._replace(has_untracked=total < active)

    def scheduled_work(self, queue: str, limits: QueueLimits) -> DueWork:
        """Judge the scheduled messages that are due, and wait for the reaper."""
        return self._due_work(queue, limits, "scheduled")[1]

    def _due_work(self, queue: str, limits: QueueLimits, *parts: str) -> tuple[int, DueWork]:
        defaults, now = limits.keys or KeyLimits(), limits.at
        values = _chosen(parts) | {"max_in_flight": defaults.max_in_flight, "now": now}
        rows = self.DUE_BY_KEY.all(self.connection, queue=queue, **values)
        free, total = (int(number or 0) for number in rows[0][4:]) if rows else (0, 0)
        rows = [row for row in rows if row[2] is not None]
        # The keys that were not read are due since then at most.
        waits = [DueWork(0, rows[-1][2])] if len(rows) == OLDEST_KEYS else []
        for batch in batched(rows, KEYS_PER_READ, strict=False):
            states = self._states(queue, [row[0] for row in batch], defaults, now)
            for key, number, since, cost, *_ in batch:
                if (state := states.get(key)) is None:
                    waits.append(DueWork(0, since, cost))
                elif opens_at(state.quota, cost) > now:
                    free -= int(number)
                else:
                    started_at = state.quota.slices[-1].last if bursts_at_rate(state.quota) else 0
                    limit, name = state.limits.max_in_flight, key.removeprefix("key:")
                    waits.append(DueWork(0, max(since, started_at), cost, limit, name))
        longest = min(waits, key=lambda wait: wait.since or 0, default=DueWork(0, None))
        return total, longest._replace(held=total - free)

    def _states(
        self, queue: str, keys: Collection[str], defaults: KeyLimits, now: int
    ) -> dict[str, KeyState]:
        names = [key.removeprefix("key:") for key in keys if key.startswith("key:")]
        rules = for_connection(self.connection).key_rules
        return {f"key:{k}": s for k, s in rules.key_states(queue, names, defaults, now=now).items()}

    WITHOUT_END: Statement = Template(f"""{PARTS}
        SELECT scope, min(next), min(due_at)
          FROM (SELECT key AS scope, next, due_at, key_free_at AS free_at FROM dated
                 UNION ALL
                SELECT group_scope, next, due_at, group_free_at FROM dated
                 WHERE group_scope <> '') AS of_scopes
         GROUP BY scope HAVING max(free_at) = {FOREVER} AND min(next) IS NOT NULL
         ORDER BY 3, 2 LIMIT {OLDEST_KEYS}
    """)

    def paused_without_end(self, queue: str, *, untracked: bool, now: int) -> list[PausedWork]:
        """Return the keys and groups with due work whose pause has no end, the oldest first."""
        values = _chosen(["active", "scheduled"]) | {"untracked": untracked, "now": now}
        rows = self.WITHOUT_END.all(self.connection, queue=queue, **values)
        return list(map(PausedWork._make, rows))

    def holds(self, queue: str, scopes: Collection[str], *, now: int) -> dict[str, Hold]:
        """Return those of the keys and groups that are paused, or were recently."""
        rules = for_connection(self.connection).key_rules
        resumed = rules.resumed_at(queue, scopes, now=now)
        holds = {scope: Hold([], at) for scope, at in resumed.items()}
        for scope, pauses in rules.pauses_of(queue, scopes, now=now).items():
            holds[scope] = Hold([p for p in pauses if p.holds_at(now)], end_of(pauses) or FOREVER)
        return holds


def _chosen(parts: Collection[str]) -> dict[str, object]:
    return {part: part in parts for part in ("active", "untracked", "scheduled")}


def may_hold(limits: QueueLimits, since: int, last_resume: int) -> bool:
    """Return whether a key or a group may have held back a message that is due since then."""
    keys = limits.keys or KeyLimits()
    return bool(keys.max_in_flight or keys.has_rates or keys.has_rules or since < last_resume)


class SQLiteHeldWork(SQLite, HeldWork):
    DUE_BY_KEY = Template(due_by_key_text("json_extract(data_sha256, '$$.max_in_flight')"))


class PostgreSQLHeldWork(PostgreSQL, HeldWork):
    DUE_BY_KEY = Template(due_by_key_text("(data_sha256::jsonb ->> 'max_in_flight')::bigint"))


held_work_store = FeatureStore[HeldWork](SQLiteHeldWork, PostgreSQLHeldWork)

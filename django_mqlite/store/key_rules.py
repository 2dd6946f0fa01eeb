"""Pauses, and the own limits and the starts of limit keys. They are rows of mqlite_dedup.

`data_sha256` has the value as JSON. A SCOPE is '', 'key:KEY' or 'group:GROUP'.

- `limits:KEY` has the key's own limits.
- `starts:KEY` has the starts that its rates count. Format 5 has a token bucket in `rate:KEY`.
- `pause:SCOPE` has the pauses. While it exists, turns/common.py admits no message of the scope.
- `resume:TIME:SCOPE` is the index of their ends.
- `resumed:SCOPE` has the time at which a pause has ended, for health checks.

A writer first locks the queue's row, as a claim does, and then calls summarize().
"""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol

from ..limits.pauses import Pause, end_of, pauses_text, scope_of, stored_pauses
from ..limits.quota import Quota, with_stored
from ..limits.rates import stored_rates
from ..limits.state import KeyLimits, KeyState
from .base.postgresql import PostgreSQL
from .base.sqlite import SQLite
from .base.statement import Statement, Template
from .base.subject import Subject

FOREVER = 253_402_300_799_999

RESUMED_LIFE_MS = 7 * 24 * 3_600_000

FIRST_ROW = """(SELECT key FROM mqlite_dedup WHERE queue = name AND key > '{0}:' AND key < '{0};'
                 ORDER BY key LIMIT 1)"""
"""The first key with a prefix, given the row of its queue."""


class KeyRules(Subject, Protocol):
    READ: Statement
    WRITE: Statement

    def key_states(
        self, queue: str, keys: Collection[str], defaults: KeyLimits, *, now: int
    ) -> dict[str, KeyState]:
        """Return the limits, the starts and the pauses of each key, with at most one statement."""
        prefixes = ["starts:", "rate:"] if defaults.has_rates or defaults.has_rules else []
        prefixes += ["limits:", "pause:key:"] if defaults.has_rules else []
        rows = self._read(queue, [prefix + key for key in keys for prefix in prefixes], now)
        return {key: _key_state(key, rows, defaults, now) for key in keys}

    def write_quotas(self, queue: str, quotas: Mapping[str, Quota]) -> None:
        """Store the starts of keys. A row expires when all of them are too old."""
        rows = [(f"starts:{key}", q.stored, q.forgotten_at) for key, q in quotas.items()]
        self._write(queue, rows)

    KEEP_STARTS: Statement = Template(f"""
        UPDATE mqlite_dedup SET expires_at = $least(expires_at + %(longer)s, {FOREVER})
         WHERE queue = %(queue)s AND key > 'starts:' AND key < 'starts;'
    """)

    def keep_starts(self, queue: str, *, longer_ms: int) -> None:
        """Keep the starts of all keys longer, because a period of the queue has grown."""
        self.KEEP_STARTS.run(self.connection, queue=queue, longer=longer_ms)

    def write_own_limits(self, queue: str, key: str, own: KeyLimits) -> None:
        """Store the key's own limits, or delete them if none is set."""
        values = {
            "max_in_flight": own.max_in_flight,
            "rates": own.rates.stored,
            "cost_rates": own.cost_rates.stored,
        }
        if values := {name: value for name, value in values.items() if value}:
            self._write(queue, [(f"limits:{key}", json.dumps(values), FOREVER)])
        else:
            self._delete(queue, [f"limits:{key}"])

    BETWEEN: Statement = Statement("""
        SELECT key, data_sha256 FROM mqlite_dedup
         WHERE queue = %(queue)s AND key > %(after)s AND key < %(before)s
           AND substr(key, length(key) - length(%(suffix)s) + 1) = %(suffix)s
         ORDER BY key LIMIT %(limit)s
    """)

    def configured_keys(self, queue: str, *, after: str, suffix: str, limit: int) -> list[str]:
        """Return the keys with their own limits that follow `after` and end with `suffix`."""
        rows = self._between(queue, f"limits:{after}", "limits;", limit, suffix)
        return [name.removeprefix("limits:") for name, _ in rows]

    def pauses_of(self, queue: str, scopes: Iterable[str], *, now: int) -> dict[str, list[Pause]]:
        """Return the stored pauses of those scopes that have any, even if they have ended."""
        rows = self._read(queue, [f"pause:{scope}" for scope in scopes], now)
        return dict(_scope_and_pauses(*row) for row in rows.items())

    def scoped_pauses(self, queue: str, *, suffix: str, limit: int) -> list[Pause]:
        """Return the same for the first `limit` groups and keys that end with `suffix`."""
        rows = self._between(queue, "pause:", "pause;", limit, suffix)
        return [pause for row in rows for pause in _scope_and_pauses(*row)[1]]

    SET_PAUSED: Statement = Statement("""
        UPDATE mqlite_queues SET paused = %(paused)s, paused_until = %(until)s, updated_at = %(at)s
         WHERE name = %(queue)s
    """)

    def write_pauses(self, queue: str, scope: str, pauses: Sequence[Pause], *, at: int) -> None:
        """Replace the pauses of a scope at the time `at`. Without any, it is resumed."""
        old_end, end = end_of(self.pauses_of(queue, [scope], now=at).get(scope, ())), end_of(pauses)
        self._delete(queue, [f"pause:{scope}", _end_key(old_end or at, scope)])
        rows = [(f"pause:{scope}", pauses_text(pauses), FOREVER)] if pauses else []
        rows += [(_end_key(end, scope), "", FOREVER)] if end else []
        rows += (
            [(f"resumed:{scope}", str(at), at + RESUMED_LIFE_MS)] if scope and not pauses else []
        )
        self._write(queue, rows)
        if not scope:
            values = {"paused": bool(pauses), "until": end or 0, "at": at}
            self.SET_PAUSED.run(self.connection, queue=queue, **values)

    def ended_scopes(self, queue: str, *, now: int, limit: int) -> dict[str, int]:
        """Return the scopes whose pauses are over, each with the time of their end."""
        rows = self._between(queue, "resume:", _end_key(now + 1, ""), limit)
        return {scope: int(at) for _, at, scope in (name.split(":", 2) for name, _ in rows)}

    def resumed_at(self, queue: str, scopes: Iterable[str], *, now: int) -> dict[str, int]:
        """Return the time at which each of these groups and keys was resumed, if recently."""
        rows = self._read(queue, [f"resumed:{scope}" for scope in scopes], now)
        return {name.removeprefix("resumed:"): int(at) for name, at in rows.items()}

    SUMMARIZE: Statement = Statement(f"""
        UPDATE mqlite_queues
           SET next_resume_at = (
                   SELECT coalesce(min(at), 0)
                     FROM (SELECT CAST(substr({FIRST_ROW.format("resume")}, 8, 15) AS bigint) AS at
                            UNION ALL
                           SELECT paused_until WHERE paused_until > 0) AS ends),
               has_key_rules =
                   coalesce({FIRST_ROW.format("limits")}, {FIRST_ROW.format("pause")}) IS NOT NULL
         WHERE name = %(queue)s
    """)

    def summarize(self, queue: str) -> None:
        """Update the columns from which a claim learns that the queue has such rows."""
        self.SUMMARIZE.run(self.connection, queue=queue)

    DUE_QUEUES: Statement = Statement(
        "SELECT name FROM mqlite_queues WHERE next_resume_at BETWEEN 1 AND %(now)s ORDER BY name"
    )

    def queues_with_ended_pauses(self, *, now: int) -> list[str]:
        return [name for (name,) in self.DUE_QUEUES.all(self.connection, now=now)]

    def _read(self, queue: str, names: Sequence[str], now: int) -> dict[str, str]:
        if not names:
            return {}
        return dict(self.READ.all(self.connection, queue=queue, names=self.array(names), now=now))

    def _between(
        self, queue: str, after: str, before: str, limit: int, suffix: str = ""
    ) -> list[tuple[str, str]]:
        values = {"after": after, "before": before, "suffix": suffix, "limit": limit}
        return self.BETWEEN.all(self.connection, queue=queue, **values)

    def _write(self, queue: str, rows: Sequence[tuple[str, str, int]]) -> None:
        if rows:
            self.WRITE.run(self.connection, queue=queue, rows=json.dumps(rows))

    DELETE: Statement = Statement(
        "DELETE FROM mqlite_dedup WHERE queue = %(queue)s AND key = %(name)s"
    )

    def _delete(self, queue: str, names: Iterable[str]) -> None:
        for name in names:
            self.DELETE.run(self.connection, queue=queue, name=name)


def _end_key(at: int, scope: str) -> str:
    return f"resume:{at:015d}:{scope}"


def _scope_and_pauses(name: str, text: str) -> tuple[str, list[Pause]]:
    scope = name.removeprefix("pause:")
    return scope, stored_pauses(scope, text)


def _key_state(key: str, rows: Mapping[str, str], defaults: KeyLimits, now: int) -> KeyState:
    own, pauses = KeyLimits(), []
    if text := rows.get(f"limits:{key}"):
        values = json.loads(text)
        rates = (stored_rates(values.get(name, "")) for name in ("rates", "cost_rates"))
        own = KeyLimits(values.get("max_in_flight", 0), next(rates), next(rates))
    if text := rows.get(f"pause:key:{key}"):
        pauses = [pause for pause in stored_pauses(scope_of(key=key), text) if pause.holds_at(now)]
    limits = defaults.with_own(own)
    bucket = json.loads(text) if (text := rows.get(f"rate:{key}")) else ()
    unused = Quota(limits.rates, limits.cost_rates, now)
    quota = with_stored(unused, rows.get(f"starts:{key}", ""), bucket)
    return KeyState(key, limits, own, quota, pauses)


class SQLiteKeyRules(SQLite, KeyRules):
    READ = Statement("""
        SELECT d.key, d.data_sha256
          FROM json_each(%(names)s) AS requested
         CROSS JOIN mqlite_dedup AS d ON d.queue = %(queue)s AND d.key = requested.value
         WHERE d.expires_at + 0 > %(now)s
    """)

    WRITE = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT %(queue)s, json_extract(value, '$[0]'), json_extract(value, '$[1]'), 0,
               json_extract(value, '$[2]')
          FROM json_each(%(rows)s) WHERE true
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, expires_at = excluded.expires_at
    """)


class PostgreSQLKeyRules(PostgreSQL, KeyRules):
    # With `key = ANY (…)`, the planner may read all rows of the queue.
    READ = Statement("""
        SELECT name, d.data_sha256
          FROM unnest(%(names)s::text[]) AS name
         CROSS JOIN LATERAL (SELECT data_sha256, expires_at FROM mqlite_dedup
                              WHERE queue = %(queue)s AND key = name OFFSET 0) AS d
         WHERE d.expires_at > %(now)s
    """)

    WRITE = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT %(queue)s, given ->> 0, given ->> 1, 0, (given ->> 2)::bigint
          FROM json_array_elements(%(rows)s::json) AS given
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, expires_at = excluded.expires_at
    """)

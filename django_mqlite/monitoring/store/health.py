"""Read the signs that work has stopped, and keep the record of alerts.

A worker runs these statements at intervals, so none of them counts finished or scheduled messages.
"""

import json
from abc import abstractmethod
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from ...limits import QueueLimits
from ...message import CELERY_RETRY
from ...message.task_properties import WORKFLOW_ROLE
from ...store import FeatureStore
from ...store.base.meta import MetaRows
from ...store.base.postgresql import PostgreSQL
from ...store.base.rules import COUNT_STARTS, IS_PAUSED, OF_WORKER, RECEIPT_LIFE_MS
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.cancellation_leases import CANCELLATIONS_OF_QUEUE
from ...store.limits import LIMIT_COLUMNS, queue_limits
from ...utils.blame import COST_TOO_HIGH, EXPECTED, FAULTS, REQUESTED
from ..pace import opens_at
from .calls import CLAIMABLE, ORDERS, SHARE, SHARE_TABLE, TASK
from .held_work import LAST_RESUME, DueWork
from .queue_counts import READY, due_work, with_next_cost

STOPS, MAILED = "stopped-queues", "alerts-mailed"
"""The keys of the times at which a queue's worker last stopped, and a problem was last mailed."""

ALERTS, FAILURE_MAILS = "alerts", "failure-mails"
"""The keys of the problems that have been announced, and of the failures that await their mail."""

ERROR_MAILS = "error-mails"
"""The key of the times from which each kind of logged error is mailed again."""

HAS_FAILED = f"""(m.delivery_count > CASE m.state WHEN 'locked' THEN 1 ELSE 0 END
                  OR m.reply_to = '{CELERY_RETRY}')"""
MAY_FAIL = f"({HAS_FAILED} OR m.uncounted_retries > 0)"

OF_QUEUE = "FROM mqlite_messages WHERE queue = q.name AND state = '{}'"
DEAD_LETTERS = f"""{OF_QUEUE.format("dead_lettered")}
                   AND finished_at BETWEEN %(died_after)s AND {{}}
                 ORDER BY finished_at DESC, id DESC"""
FAILING_STATES = ("active", "locked", "scheduled")


type ErrorFact = Callable[[int, str], str]
"""A function that returns the SQL for a key of the first (0) or last (-1) stored error."""


def is_fault(fact: ErrorFact) -> str:
    # The reason comes first, because SQLite has it in the index.
    return f"""dead_letter_reason IN {FAULTS}
               AND (delivery_count > 0 OR dead_letter_reason = '{COST_TOO_HIGH}')
               AND {fact(-1, EXPECTED)} IS NULL"""


def faults_text(fact: ErrorFact) -> str:
    """Return the text of FAULTS, which mqlite_messages_died (finished_at, …) serves."""
    return f"""
        SELECT queue, {TASK}, coalesce(error_class, dead_letter_reason), count(*), max(id)
          FROM mqlite_messages AS m
         WHERE state = 'dead_lettered' AND finished_at > %(since)s AND finished_at <= %(until)s
           AND {is_fault(fact)}
         GROUP BY queue || '', 1, 2, 3
         ORDER BY 5
    """


def failure_columns(fact: ErrorFact) -> str:
    """Return the columns of FailedMessage, for a message `m` of the queue `q`."""
    return f"""
        m.id, q.name, {TASK}, m.content_type, m.state, m.delivery_count, m.uncounted_retries,
        m.enqueued_at, m.visible_at, m.finished_at,
        {fact(0, "started_at")}, {fact(0, "failed_at")}, {fact(-1, "failed_at")}, m.error_class,
        m.dead_letter_reason, {HAS_FAILED} OR m.finished_at > 0,
        CASE WHEN CAST(m.properties AS TEXT) LIKE '%%"scheduled_for":%%'
             THEN CAST(m.properties AS TEXT) END,
        CAST(m.properties AS TEXT) LIKE '%%"{WORKFLOW_ROLE}":%%',
        m.dead_letter_reason NOT IN {FAULTS} OR {fact(-1, EXPECTED)} IS NOT NULL,
        m.error_class = 'Retry' OR {fact(-1, REQUESTED)} IS NOT NULL,
        m.limit_key, m.line, m.group_id, m.turn < 0 AND m.turn + m.visible_at = 0
    """


def failures_text(join: str, fact: ErrorFact) -> str:
    """Return the text of FAILURES. `join` adds the first `limit` of the `rows` of `q` as `m`.

    Dead letters are read twice: the newest could all be too young to prove a lasting failure. A
    third sample has the faults that are buried under expected failures. A queue whose pause has an
    end is included, because its own calls may keep requesting the pause.
    """
    samples = [
        (f"{OF_QUEUE.format(state)} ORDER BY {ORDERS[state]}", SHARE.format(state=state), MAY_FAIL)
        for state in FAILING_STATES
    ]
    samples += [
        (DEAD_LETTERS.format(until), "%(dead_letters)s", "true")
        for until in ("%(now)s", "%(long_ago)s", f"%(long_ago)s AND {is_fault(fact)}")
    ]
    parts = (
        f"""
        SELECT {failure_columns(fact)}
          FROM mqlite_queues AS q {join.format(rows=rows, limit=limit)}
         WHERE NOT (q.paused AND q.paused_until = 0) AND {condition}
        """
        for rows, limit, condition in samples
    )
    shares = (SHARE_TABLE.format(state=state, order=ORDERS[state]) for state in FAILING_STATES)
    return f"WITH {','.join(shares)}{'UNION ALL'.join(parts)}"


class DueQueue(NamedTuple):
    """The times since which a queue's messages wait for a claim or the reaper; now if none does.

    Messages that their key or their group holds back do not count, and neither do any of a paused
    queue. `claimable_since` is in the future while the queue's rates are used up.
    """

    claimable_since: int
    due_since: int
    unswept_since: int
    needs_worker_since: int | None
    """The start of the longest wait for a claim or the reaper that no limit explains."""
    changed_at: int
    """The time at which its options were last changed, or its pause began or ended."""
    last_resume: int
    """The time at which one of its keys or groups was last resumed, or 0."""
    work: DueWork
    ready: int
    discarded: int
    oldest_blocked: int | None
    is_subscription: bool
    has_leases: bool
    limits: QueueLimits

    @property
    def max_in_flight_per_key(self) -> int:
        """The limit of the key that has waited longest, or else the default."""
        default = self.limits.keys.max_in_flight if self.limits.keys else 0
        return self.work.max_in_flight or default

    @property
    def has_key_rules(self) -> bool:
        return bool(self.limits.keys and self.limits.keys.has_rules)


class Settles(NamedTuple):
    last_at: int = 0
    number: int = 0


class FailedMessage(NamedTuple):
    """A message that has failed, or else has been postponed. `task` is None for a plain one."""

    id: int
    queue: str
    task: str | None
    content_type: str | None
    state: str
    delivery_count: int
    uncounted_retries: int
    enqueued_at: int
    visible_at: int
    finished_at: int
    first_start: object
    first_failure: object
    last_failure: object
    """The times of the stored errors, unless another program has written something else."""
    error_class: str | None
    reason: str | None
    has_failed: int | None
    tick_properties: str | None
    """The properties as JSON, if they may be those of a schedule's tick."""
    has_workflow_role: int | None
    is_expected: int | None
    is_requested: int | None
    """True if the last stored error is a Retry, or an uncounted one has followed it."""
    limit_key: str | None
    group: str | None
    """Empty if the whole queue is one group."""
    group_id: str | None
    is_reserved: int | None
    """True if it was scheduled for the time at which the rates of its key allow it."""

    @property
    def has_expired(self) -> bool:
        """True if its time to live has ended before any attempt failed."""
        return self.reason == "TTLExpired" and not self.first_failure

    @property
    def waits_as_requested(self) -> bool:
        """True if it has raised Retry. One that does not count as an attempt stores no error."""
        return bool(self.is_requested or (self.uncounted_retries and not self.has_failed))


class Health(MetaRows, Protocol):
    FAILURES: Statement
    FAILURES_BY_ID: Statement
    FAULTS: Statement

    @abstractmethod
    def avoid_jit(self) -> None:
        """Keep the server from compiling the statements of this transaction."""

    # The same times as in the statistics of a queue. Only the first two subqueries read more than
    # one entry of their index.
    DUE_QUEUES: Statement = Template(f"""
        SELECT name, kind = 'subscription',
               CASE WHEN paused AND paused_until BETWEEN 1 AND %(now)s
                    THEN $greatest(updated_at, paused_until) ELSE updated_at END,
               {CANCELLATIONS_OF_QUEUE}, CASE WHEN NOT {IS_PAUSED} THEN {READY} END,
               CASE WHEN NOT {IS_PAUSED}
                    THEN (SELECT min(+id) FROM mqlite_messages
                           WHERE queue = name AND state = 'active' AND blocked = true) END,
               (SELECT visible_at FROM mqlite_messages
                 WHERE queue = name AND state = 'scheduled' AND visible_at <= %(now)s
                   AND blocked = false
                 ORDER BY visible_at LIMIT 1),
               (SELECT locked_until FROM mqlite_messages
                 WHERE queue = name AND state = 'locked' ORDER BY locked_until LIMIT 1),
               {LAST_RESUME}, {LIMIT_COLUMNS}
          FROM mqlite_queues
         ORDER BY name
    """)

    def due_queues(self, *, now: int) -> dict[str, DueQueue]:
        """Return each queue, with the times since which its messages wait."""
        rows = self.DUE_QUEUES.all(self.connection, now=now)
        return {row[0]: self._due_queue(row, now) for row in rows}

    def _due_queue(self, row: tuple[Any, ...], now: int) -> DueQueue:
        name, is_subscription, changed_at, discarded, claimable, blocked, scheduled, *rest = row
        first_expiry, last_resume, *columns = rest
        limits = queue_limits(columns, now=now)
        ready = (0, None) if limits.is_paused else json.loads(claimable)
        scheduled = None if limits.is_paused else scheduled
        work, scheduled = due_work(self.connection, name, limits, ready, scheduled, last_resume)
        limits = with_next_cost(limits, work)
        # A wait starts over when the queue is resumed, or its limits change.
        changed_at = changed_at if changed_at <= now else 0  # the clock may have been set back
        open_at = max(changed_at, opens_at(limits.quota, limits.next_cost))
        waits = [max(at, open_at) for at in (work.since, scheduled) if at is not None]
        waits += [] if first_expiry is None else [first_expiry]
        return DueQueue(
            claimable_since=now if work.since is None else max(work.since, open_at),
            due_since=now if work.since is None else max(work.since, changed_at),
            unswept_since=min(at for at in (scheduled, first_expiry, now) if at is not None),
            needs_worker_since=min((at for at in waits if at <= now), default=None),
            changed_at=changed_at,
            last_resume=last_resume,
            work=work,
            ready=max(0, ready[0] - work.held),
            discarded=discarded,
            oldest_blocked=blocked,
            is_subscription=is_subscription,
            has_leases=first_expiry is not None,
            limits=limits,
        )

    FIRST_DUE: Statement = Template(f"""
        SELECT {READY},
               (SELECT $greatest(visible_at, enqueued_at) FROM mqlite_messages
                 WHERE queue = name AND state = 'scheduled' AND visible_at <= %(now)s
                 ORDER BY visible_at LIMIT 1)
          FROM mqlite_queues WHERE name = %(queue)s
    """)

    def first_due_at(self, queue: str, *, now: int) -> int | None:
        """Return the time at which the oldest waiting message became due, whatever holds it."""
        rows = self.FIRST_DUE.all(self.connection, queue=queue, now=now)
        times = [at for ready, scheduled in rows for at in (json.loads(ready)[1], scheduled)]
        return min((at for at in times if at is not None), default=None)

    # Served by mqlite_receipts_expiry (expires_at). The limit bounds its cost during a flood.
    LAST_SETTLES: Statement = Statement(f"""
        SELECT queue, {OF_WORKER}, max(expires_at) - {RECEIPT_LIFE_MS},
               {COUNT_STARTS.format("lock_token")}
          FROM (SELECT queue, lock_token, expires_at FROM mqlite_settlement_receipts
                 WHERE expires_at >= %(since)s + {RECEIPT_LIFE_MS}
                   AND expires_at <= %(until)s + {RECEIPT_LIFE_MS}
                 ORDER BY expires_at DESC LIMIT 100000) AS newest
         GROUP BY 1, 2
    """)

    def last_settles(self, *, since: int, until: int) -> dict[tuple[str, int], Settles]:
        """Return the recent settles, by queue and by whether a worker has made them.

        Those of a list count as one, as they do for a rate.
        """
        rows = self.LAST_SETTLES.all(self.connection, since=since, until=until)
        return {row[:2]: Settles(*row[2:]) for row in rows}

    def failures(
        self, *, now: int, long_ago: int, died_after: int, limit: int
    ) -> dict[int, FailedMessage]:
        """Return the failed or postponed ones among about `limit` messages of each state.

        Each queue adds its newest dead letters, and the newest of those that died `long_ago`.
        """
        rows = self.FAILURES.all(
            self.connection,
            now=now,
            long_ago=long_ago,
            died_after=died_after,
            limit=limit,
            dead_letters=limit // 20,
        )
        return {row[0]: FailedMessage._make(row) for row in rows}

    def failures_by_id(self, ids: Iterable[int]) -> dict[int, FailedMessage]:
        rows = self.FAILURES_BY_ID.all(self.connection, ids=self.array(ids))
        return {row[0]: FailedMessage._make(row) for row in rows}

    # The concatenation keeps the planner on mqlite_messages_waiting (queue, line, id).
    FOLLOWERS: Statement = Template(
        "UNION ALL".join(
            f"""
            SELECT (SELECT id FROM mqlite_messages
                     WHERE queue = %(queue)s AND line = head.line AND $blocked
                       AND state || '' = 'active' ORDER BY id LIMIT 1)
              FROM (SELECT line, blocked FROM mqlite_messages
                     WHERE queue = %(queue)s AND state = '{state}'
                     ORDER BY {ORDERS[state]} LIMIT %(limit)s) AS head
             WHERE head.line IS NOT NULL AND NOT head.blocked
            """
            for state in ("scheduled", "deferred")
        )
    )

    def followers(self, queue: str, *, limit: int) -> list[int]:
        """Return the first due message behind each of the next scheduled and deferred heads."""
        return [id for (id,) in self.FOLLOWERS.all(self.connection, queue=queue, limit=limit) if id]

    DUE_SINCE: Statement = Statement(f"""
        SELECT visible_at {CLAIMABLE} AND NOT EXISTS (SELECT 1 {CLAIMABLE} AND priority > 0)
         ORDER BY visible_at + 0 LIMIT 1 OFFSET %(skipped)s
    """)

    def due_since(self, queue: str, *, skipped: int) -> int:
        """Return since when the claimable messages are due, without the oldest `skipped` ones.

        Returns 0 if a message with a priority could keep those from starting.
        """
        return self.DUE_SINCE.integer(self.connection, queue=queue, skipped=skipped) or 0

    def faults(self, *, since: int, until: int) -> list[tuple[str, str | None, str, int, int]]:
        """Count the dead letters of that time: queue, task, error class, number and highest id."""
        return self.FAULTS.all(self.connection, since=since, until=until)

    def record(self, key: str) -> str | None:
        """Return the JSON of ALERTS, FAILURE_MAILS or ERROR_MAILS."""
        return self._read(key)

    # Of two processes that have read the same record, one changes no row, and announces nothing.
    REPLACE: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES (%(key)s, %(value)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
         WHERE mqlite_meta.value = %(before)s
    """)

    def replace(self, key: str, value: str, *, before: str | None, now: int) -> bool:
        """Store the record if the stored one is still `before`, None for no row."""
        return self.REPLACE.run(self.connection, key=key, value=value, before=before, now=now) > 0

    def last_stop(self) -> int:
        """Return the time at which a worker last stopped as requested, or 0."""
        text = self._read("stopped") or ""
        return int(text) if text.isdecimal() else 0

    def write_stop(self, queues: Iterable[str], *, now: int) -> None:
        self._write("stopped", str(now), now=now)  # its lock also protects the other row
        self.add_times(STOPS, queues, now=now)

    def times(self, key: str) -> dict[str, int]:
        """Return the times in STOPS or MAILED; none if another program has damaged them."""
        with suppress(AttributeError, OverflowError, TypeError, ValueError):
            return {name: int(at) for name, at in json.loads(self._read(key) or "{}").items()}
        return {}

    def add_times(self, key: str, names: Iterable[str], *, now: int) -> None:
        """Set the time of these names to `now`, and forget the times that are over a day old."""
        times = {name: at for name, at in self.times(key).items() if now - at < 86_400_000}
        self._write(key, json.dumps(times | dict.fromkeys(names, now)), now=now)

    def remove_time(self, key: str, name: str, *, now: int) -> None:
        times = self.times(key)
        times.pop(name, None)
        self._write(key, json.dumps(times), now=now)


def sqlite_fact(index: int, key: str) -> str:
    path = f"$[{index if index >= 0 else f'#{index}'}].{key}"
    return f"CASE WHEN json_valid(errors) THEN json_extract(errors, '{path}') END"


SQLITE_JOIN = """
    CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id IN (SELECT id {rows} LIMIT {limit})"""


class SQLiteHealth(SQLite, Health):
    FAILURES = Statement(failures_text(SQLITE_JOIN, sqlite_fact))
    FAULTS = Statement(faults_text(sqlite_fact))

    FAILURES_BY_ID = Statement(f"""
        SELECT {failure_columns(sqlite_fact)}
          FROM mqlite_messages AS m NOT INDEXED CROSS JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id IN (SELECT value FROM json_each(%(ids)s))
    """)

    def avoid_jit(self) -> None:
        """Do nothing: SQLite has no such compiler."""


def postgresql_fact(index: int, key: str) -> str:
    return f"errors -> {index} ->> '{key}'"


POSTGRESQL_JOIN = """
    CROSS JOIN LATERAL (
        SELECT id, subject, content_type, reply_to, properties, state, delivery_count,
               uncounted_retries, enqueued_at, visible_at, finished_at, errors, error_class,
               dead_letter_reason, limit_key, line, group_id, turn
          {rows} LIMIT {limit}) AS m"""


class PostgreSQLHealth(PostgreSQL, Health):
    FAILURES = Statement(failures_text(POSTGRESQL_JOIN, postgresql_fact))
    FAULTS = Statement(faults_text(postgresql_fact))

    FAILURES_BY_ID = Statement(f"""
        SELECT {failure_columns(postgresql_fact)}
          FROM mqlite_messages AS m JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id = ANY(%(ids)s::bigint[])
    """)

    # The planner assumes hundreds of queues, each with all messages, and would spend up to 0.4 s on
    # compiling statements that take a few milliseconds.
    AVOID_JIT = Statement("SET LOCAL jit = off")

    def avoid_jit(self) -> None:
        self.AVOID_JIT.run(self.connection)


health_store = FeatureStore[Health](SQLiteHealth, PostgreSQLHealth)

"""The numbers, conditions and column lists that every store uses."""

from collections.abc import Iterable

from ...message import CELERY, CELERY_RETRY, LAST_VISIBLE_AT, TASK
from ...message.task_properties import REPLY_TO
from ...types import LIST_MARK, TEXT_OPTIONS, WORKER_TOKEN

SCHEMA = "1"
"""Incremented by changes to the tables that older code cannot work with, not by additions."""

UNFINISHED = "state IN ('active', 'locked', 'deferred', 'scheduled')"
"""The condition of the partial indexes on unfinished messages, which a statement must repeat."""

OF_WORKER = f"substr(lock_token, 1, 1) = '{WORKER_TOKEN}'"
"""The condition that a worker holds the lease, rather than a caller of claim()."""

IS_HELD = f"(locked_until > %(now)s OR {OF_WORKER})"
"""The condition that a lease is valid. A worker's lease outlasts its deadline until it is released:
nobody else has had the message or its slot, so the worker can safely renew or settle it."""

COUNT_STARTS = f"""count(DISTINCT CASE WHEN {{0}} LIKE '%%{LIST_MARK}%%'
                                  THEN rtrim({{0}}, '0123456789abcdef') ELSE {{0}} END)"""
"""The number of leases, where those of a list count as one. Format it with the token's column."""

MAY_WAIT = f"""(delivery_count = 0
        AND coalesce(nullif(max_delivery_count, 0),
                     (SELECT max_delivery_count FROM mqlite_queues WHERE name = %(queue)s)) > 1
        AND coalesce(content_type, '') <> '{CELERY}'
        AND substr(coalesce(reply_to, ''), 1, {len(REPLY_TO)}) <> '{REPLY_TO}'
        AND (expires_at = 0 OR expires_at > %(now)s + 1000)
        AND length(body) <= 65536)"""
"""The condition that a worker may prefetch an active message.

A crash costs waiting messages an attempt, so only first attempts wait, and only if another one can
follow; a Celery task has none by default. Cancelling a workflow would miss its waiting children.
The last two conditions prevent a start after the time to live, and limit the worker's memory.
"""

LARGE_BYTES = 1024 * 1024
"""A message with a longer body is *large*. A statement that claims ends with the first large one.

MAX_BODY_BYTES does not bound a claim: mail, Celery's results and older messages may exceed it.
"""

IS_LARGE = f"length(body) > {LARGE_BYTES}"
"""The condition that a message is large. Neither database reads the body to test it."""

CRASHED_AGAIN = "m.delivery_count > 1 AND m.error_class = 'WorkerDied'"
"""The condition that the previous delivery of the message `m` also ended with a dead worker."""

TASK_TYPES = f"('{TASK}', '{CELERY}')"
"""The content types of the messages whose subject names a task."""

IS_RETRY = f"(delivery_count > 0 OR reply_to = '{CELERY_RETRY}')"
"""The condition that a scheduled message waits for a retry. Celery's retry() sends a new one."""

HOLDS_KEYS = """(max_in_flight_per_key > 0 OR key_rate_count > 0 OR key_cost_rates <> ''
                 OR has_key_rules)"""
"""The condition that a limit or a pause may hold back some keys or groups of a queue."""

TAKES_TURNS = f"(fair OR {HOLDS_KEYS})"
"""The condition that a queue's messages take turns: see turns/common.py."""

NEW_TURN = f"CASE WHEN {TAKES_TURNS} THEN 0 END"
"""The turn of a new message, given the row of its queue."""

IS_LIMITED = f"(max_in_flight > 0 OR rate_count > 0 OR cost_rates <> '' OR {TAKES_TURNS})"
"""The condition that a claim has to read the limits of a queue first."""

IS_PAUSED = "(paused AND (paused_until = 0 OR paused_until > %(now)s))"
"""The condition that a queue is paused. `paused` alone stays true until a sweep or a claim."""

LIMITS_LEASES = "(max_in_flight > 0 OR max_in_flight_per_key > 0 OR has_key_rules)"
"""The condition that the end of a lease may let another message of the queue start."""

FREE_DEBOUNCED_KEY = "unique_key = CASE WHEN debounce_until = 0 THEN unique_key END"
"""The assignment for a message that becomes due: the next debounced enqueue stores a new one."""


def moved_expiry(due: str) -> str:
    """Return the expiry of a waiting message whose due time changes; for a Template.

    A time to live counts from the due time, so what is left of it moves too. It does not move
    forward for a retry or a wait for a token, which began after that time, nor for Celery, whose
    `expires` is a fixed time.
    """
    return f"""CASE WHEN expires_at > %(now)s
                     AND ({due} > visible_at
                          OR {due} < visible_at AND expires_at > visible_at AND state = 'scheduled'
                             AND delivery_count + uncounted_retries = 0 AND coalesce(turn, 0) >= 0
                             AND coalesce(content_type, '') <> '{CELERY}')
                    THEN $least(expires_at - $greatest(visible_at, %(now)s) + {due},
                                {LAST_VISIBLE_AT})
                    ELSE expires_at END"""


IS_SUPERSEDED = """(SELECT true FROM mqlite_dedup AS mark
                    WHERE mark.queue = m.queue AND mark.key = 'superseded:' || m.id) IS NOT NULL"""
"""The condition that a newer debounced message has followed `m`, so that it is not redriven."""

EDITED = "edited:"
"""The key prefix of the row in mqlite_dedup that has the new id of an edited dead letter."""

MOVED, MOVED_FROM = "moved:", "moved-from:"
"""The same for a dead letter that was retried into a queue, and for the way back from its copy."""

LINK_LIFE_MS = 30 * 24 * 3_600_000

TEXTS = ", ".join(TEXT_OPTIONS)
M_TEXTS = ", ".join(f"m.{name}" for name in TEXT_OPTIONS)
TEXT_VALUES = ", ".join(f"%({name})s" for name in TEXT_OPTIONS)
"""The text options of a message: as columns, as columns of the table `m`, and as parameters."""

RUNTIME_PREFIX = "runtime-schedule:"
"""The key prefix of a schedule created at run time."""

ATTEMPT_LIFE_MS = 30 * 60_000
"""The time during which a repeated attempt gets the same messages."""

RECEIPT_LIFE_MS = 30 * 60_000
"""The time during which a repeated settlement succeeds."""

MAX_ERRORS = 20
"""The number of failed deliveries that a message keeps; older ones are dropped."""

MAX_UNCOUNTED_RETRIES = 1_000
"""Further retries of a message without a time to live count as deliveries."""

MAX_UNCOUNTED_INTERRUPTIONS = 10
"""Further interruptions of a message count as deliveries."""

COUNT_AHEAD_TO = 10_000
"""Messages ahead are counted up to this number, so that the cost is bounded."""

COUNT_KEY_AHEAD_TO = 1_000
"""The same for the messages of a limit key, whose rows have to be read."""

BATCH_BYTES = 512 * 1024
"""A batch of a sweep ends once its messages total this size: large rows are slow to change."""

BATCH_ROWS = f"""coalesce(
        (SELECT place
           FROM (SELECT count(*) OVER so_far AS place, sum(size) OVER so_far AS total
                   FROM (SELECT size FROM due LIMIT %(limit)s) AS candidates
                 WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)) AS summed
          WHERE total >= {BATCH_BYTES}
          LIMIT 1),
        %(limit)s)"""
"""The number of rows of `due` in a batch: `limit`, or fewer if their `size` reaches BATCH_BYTES."""


STATES = ("active", "locked", "scheduled", "deferred", "completed", "dead_lettered")


def union_of_states(select: str, states: Iterable[str] = STATES) -> str:
    """Repeat the SELECT for each `{state}`, because each partial index covers only one state."""
    return " UNION ALL ".join(select.format(state=state) for state in states)

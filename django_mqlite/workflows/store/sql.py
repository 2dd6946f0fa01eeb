"""The parts of statements that both databases share. Each defines the `$words` in its class."""

from collections.abc import Callable

from ...store.leases.common import NO_LEASE
from .rows import BATCH, CANCEL, STATE, Row


def json_words(has_field: Callable[[str, str, str], str]) -> dict[str, str]:
    """Return the conditions on the STATE row `b`, in a database's SQL."""
    return {
        "has_nothing_to_undo": has_field("b.value", "'compensates'", "'false'"),
        "is_receiving": has_field("b.value", "'is_receiving'", "'true'"),
    }


COLUMNS = ", ".join(Row._fields)

STEP = "run = %(run)s AND name = %(name)s AND position = 0"

INSERT = """INSERT INTO mqlite_steps
               (run, name, kind, state, ordinal, started_at, due, finished_at, value)"""
VALUES = """%(name)s, %(kind)s, %(state)s, %(ordinal)s, %(started_at)s, %(due)s, %(finished_at)s,
               %(value)s"""

RESET = "UPDATE mqlite_messages SET delivery_count = 1, interruptions = 0, uncounted_retries = 0"
"""The statement that locks a run, and makes this delivery the first attempt of the next step."""

# `errors` is never NULL afterwards, because a message that was delivered cannot be cancelled.
RELEASE = f"""UPDATE mqlite_messages
           SET expires_at = 0, delivery_count = 0, interruptions = 0, uncounted_retries = 0,
               errors = coalesce(errors, '[]'), {NO_LEASE}"""
"""The beginning of a statement that ends the lease of a run without counting the delivery."""

FROM_OPEN = "FROM mqlite_steps AS c $open_index WHERE c.state = 'open' AND c.kind = 'child'"
"""The rows of the index mqlite_steps_open, whose keys are `run + 0` and `name || ''`. SQLite uses
a key only if the other side of the comparison is not a plain column."""

# Children end roughly in order, so reading backwards passes the fewest dead index entries.
OPEN_CHILD = f"""(SELECT c.position {FROM_OPEN}
                    AND c.run + 0 = s.run + 0 AND c.name || '' = s.name || ''
                  ORDER BY c.position DESC LIMIT 1)"""
"""An open child of the step to which the row `s` belongs, or NULL."""

FAN_OUTS = f"""FROM mqlite_steps AS s
                 WHERE $in_run AND s.position + 0 = 0 AND s.kind = 'gather'
                   AND (s.name = '{BATCH}' OR (
                        SELECT min(c.position) FROM mqlite_steps AS c
                         WHERE c.run = s.run AND c.name = s.name AND c.position > 1) > 1)"""
"""The step of a batch, or the gathers of a run that have several children."""

CURRENT_STATE = """CASE WHEN kind = 'child' AND state = 'failed' THEN coalesce(
               (SELECT CASE m.state WHEN 'completed' THEN 'done' WHEN 'dead_lettered' THEN 'failed'
                                    ELSE 'open' END
                  FROM mqlite_messages AS m WHERE m.id = child), state) ELSE state END"""
"""The state to show. The row of a child that was retried by itself stays failed, because a replay
must get the same outcome."""

PROGRESS = f"""SELECT kind, {CURRENT_STATE}, count(*), max(finished_at) FROM mqlite_steps
         WHERE $in_run AND name IN ('{CANCEL}', (
               SELECT max(s.name) {FAN_OUTS} AND s.ordinal = (SELECT max(s.ordinal) {FAN_OUTS})))
         GROUP BY 1, 2"""

IS_CANCELLED = f"""(SELECT c.state FROM mqlite_steps AS c
                  WHERE c.run = s.run AND c.name = '{CANCEL}' AND c.position = 0) = 'open'"""

IN_OPEN_BATCH = f"""(SELECT b.state FROM mqlite_steps AS b
                  WHERE b.run = %(run)s AND b.name = '{BATCH}' AND b.position = 0) = 'open'"""

RUN_STATE = f"""(SELECT b.state FROM mqlite_steps AS b
                  WHERE b.run = %(run)s AND b.name = '{STATE}' AND b.position = 0)"""

STOPS_CHILDREN = f"""(SELECT b.state FROM mqlite_steps AS b
                 WHERE b.run = %(run)s AND b.name = '{CANCEL}' AND b.position = 0) = 'open'
           AND ({RUN_STATE} = 'done' OR {IN_OPEN_BATCH})"""
"""The condition that a request to cancel the run applies to its open children. A run that 0.2.0
suspended has no state, so only its next delivery can decide that."""

LOSES_RETRIES = f"""(c.name = '{BATCH}' OR (
               SELECT $has_nothing_to_undo FROM mqlite_steps AS b
                WHERE b.run = %(run)s AND b.name = '{STATE}' AND b.position = 0))"""
"""The condition that a cancellation drops the retries of the child `c`, because no compensation
depends on its outcome."""


def _is_first_or_dropped(claims: int) -> str:
    """Return the condition that `e` has only this many deliveries, or loses its retries."""
    return f"""CASE WHEN $is_run THEN e.delivery_count = {claims} AND e.errors IS NULL
                    ELSE {LOSES_RETRIES} OR e.delivery_count + e.uncounted_retries = {claims}
                                            AND e.error_class IS NULL END"""


IS_UNSTARTED = f"""(e.state || '' IN ('active', 'deferred', 'scheduled')
           AND {_is_first_or_dropped(0)})"""
"""The condition that a cancellation discards the message `e` of the child `c`."""

RUN_STATUS = f"""SELECT m.id,
               CASE WHEN reply_to IS NOT NULL THEN (
                    SELECT b.run FROM mqlite_steps AS b
                     WHERE b.child = m.id AND b.state || '' = 'open' ORDER BY b.child LIMIT 1) END,
               dead_letter_reason = 'Discarded' OR {IS_CANCELLED.replace("s.run", "m.id")},
               CASE dead_letter_reason WHEN 'Discarded' THEN (
                    SELECT true FROM mqlite_steps
                     WHERE unseen AND run + 0 BETWEEN m.id + 0 AND m.id + 0
                     ORDER BY run + 0 LIMIT 1) END"""
"""The id of the run `m`, followed by the fields of its RunStatus."""

_IS_CANCELLED_CLAIM = f"{STOPS_CHILDREN} AND {_is_first_or_dropped(1)}".replace("%(run)s", "c.run")


def must_not_start(is_discarding: str) -> str:
    """Return the condition that the sweep would discard the claimed child `c`, or just has."""
    return f"""(SELECT e.state || '' = 'dead_lettered'
                       OR c.state || '' = 'open' AND ({is_discarding} OR {_IS_CANCELLED_CLAIM})
                  FROM mqlite_messages AS e WHERE e.id = c.child)"""


TO_STOP = f"c.run + 0 = %(run)s AND {STOPS_CHILDREN}"
IN_ORDER = "ORDER BY c.name || '', c.position"

# Children start roughly in order. Reading forwards, each batch would pass all that have started.
LAST_FIRST = "ORDER BY c.name || '' DESC, c.position DESC"

UNSTARTED = f"""SELECT c.child {FROM_OPEN} AND {TO_STOP}
           AND (SELECT {IS_UNSTARTED} FROM mqlite_messages AS e WHERE e.id = c.child)
         {LAST_FIRST} LIMIT %(limit)s"""

LAST_ATTEMPT = f"""SELECT c.child {FROM_OPEN} AND {TO_STOP} AND {LOSES_RETRIES}
           AND (SELECT e.state || '' = 'locked' AND NOT $is_run
                  FROM mqlite_messages AS e WHERE e.id = c.child)
         {IN_ORDER} LIMIT 1"""

STARTED_RUNS = f"""SELECT c.child {FROM_OPEN} AND {TO_STOP}
           AND (SELECT $is_run AND NOT {IS_UNSTARTED}
                  FROM mqlite_messages AS e WHERE e.id = c.child)
           AND (%(again)s OR (SELECT b.state FROM mqlite_steps AS b
                               WHERE b.run = c.child AND b.name = '{CANCEL}' AND b.position = 0)
                             IS NULL)
         {IN_ORDER}"""

CAN_GO_ON = f"""(SELECT CASE t.kind WHEN 'gather' THEN t.state = 'open' AND {OPEN_CHILD} IS NULL
                                   WHEN 'cancel' THEN t.state = 'open'
                                   ELSE t.state <> 'open' END
                  FROM mqlite_steps AS t
                 WHERE t.run = s.run AND t.name = s.name AND t.position = 0)"""
"""The condition that a run need not wait at the step to which the row `s` belongs."""

IS_RECEIVING = f"""(SELECT $is_receiving FROM mqlite_steps AS b
                  WHERE b.run = s.run AND b.name = '{STATE}' AND b.position = 0)"""

WAKES = f"coalesce({CAN_GO_ON}, {IS_RECEIVING})"
"""The condition that the unseen row `s` wakes its run. Only an unread event belongs to no step."""

CHECK_STEP = f"""SELECT {CAN_GO_ON} OR NOT %(knows_cancel)s AND {IS_CANCELLED}
          FROM mqlite_steps AS s WHERE {STEP}"""

IS_STOPPING = f"""(SELECT dead_letter_reason FROM mqlite_messages WHERE id = s.run) = 'Discarded'
           AND (SELECT c.position {FROM_OPEN} AND c.run + 0 = s.run + 0
                 ORDER BY c.name || '' DESC, c.position DESC LIMIT 1) IS NOT NULL"""
"""The condition that the run of the row `s` was discarded and has open children."""

OF_RUN = "FROM mqlite_messages WHERE id = %(run)s AND state || '' <> 'completed' $for_key_share"

# The first event counts. A request to cancel has already ended the current wait, unless that is
# shielded.
SEND = f"""INSERT INTO mqlite_steps AS s (run, name, kind, state, started_at, finished_at, value)
        SELECT id, %(name)s, 'wait', 'done', %(now)s, %(now)s, %(value)s {OF_RUN}
        ON CONFLICT (run, name, position) DO UPDATE
           SET state = 'done', unseen = true, finished_at = %(now)s, value = %(value)s
         WHERE s.kind = 'wait' AND s.state = 'open'
           AND (({IS_CANCELLED}) IS NOT TRUE OR {RUN_STATE} = 'shielded')
        RETURNING ordinal"""

ADD_EVENT = f"""INSERT INTO mqlite_steps
               (run, name, position, kind, state, unseen, started_at, finished_at, value)
        SELECT id, %(name)s, %(position)s, 'event', 'done', true, %(now)s, %(now)s, %(value)s
          {OF_RUN}"""

REQUEST_CANCEL = f"""INSERT INTO mqlite_steps AS s (run, name, kind, state, unseen, started_at)
        SELECT id, '{CANCEL}', 'cancel', 'open', true, %(now)s {OF_RUN}
        ON CONFLICT (run, name, position) DO UPDATE
           SET state = 'open', unseen = true, started_at = %(now)s, finished_at = 0
         WHERE s.state <> 'open'"""

KEEP = "UPDATE mqlite_messages SET expires_at = 0"
"""The statement that locks a run, and removes its time to live because it has started."""

OR_REPLACE = """ON CONFLICT (run, name, position) DO UPDATE
           SET state = excluded.state, ordinal = excluded.ordinal, value = excluded.value,
               finished_at = excluded.finished_at"""

SYNC_REDRIVEN = """UPDATE mqlite_steps AS s $child_index
           SET (state, value, finished_at) = (
               SELECT CASE m.state WHEN 'completed' THEN 'done' ELSE 'open' END,
                      CAST(m.result AS TEXT), m.finished_at
                 FROM mqlite_messages AS m WHERE m.id = s.child)
         WHERE s.child $in_ids AND s.state = 'failed'
           AND (SELECT m.state FROM mqlite_messages AS m WHERE m.id = s.child) <> 'dead_lettered'"""

IS_SPARE = """c.value <> 'null'
           AND (SELECT state FROM mqlite_messages WHERE id = c.run) = 'completed'"""
"""The condition that the child `c` has an outcome that its run no longer needs."""

DELETE_HISTORY = f"""DELETE FROM mqlite_steps
         WHERE $in_run AND name || '' NOT IN ('{CANCEL}', '{STATE}') AND kind <> 'event'
           AND NOT (kind = 'wait' AND ordinal = 0 AND state = 'done')"""
"""The statement of a restart. It keeps the unread events; see inbox.py."""

"""The statements that find waiting runs through the index mqlite_steps_waiting.

They reach a run's message by a subquery, so that no plan can start from all messages of a state.
In each of them, `s` is a row that belongs to the run in question.
"""

from ...store.base.statement import Statement
from .rows import EVENT

INDEXED = "(kind || '' = 'event' OR state || '' = 'open' AND kind || '' <> 'child')"
"""The condition of the index, which SQLite uses only if a statement repeats it."""

OPEN_STEPS = f"{INDEXED} AND kind || '' IN ('wait', 'receive', 'gather', 'sleep')"
"""The condition for the steps at which runs wait."""

EVENT_WAITS = f"{INDEXED} AND kind || '' IN ('wait', 'receive')"
"""The condition for the steps at which runs wait for an event."""

IS_SUSPENDED = """(SELECT m.state || '' IN ('deferred', 'scheduled') AND m.delivery_count = 0
                  FROM mqlite_messages AS m WHERE m.id = s.run)"""

WAITS_FOR_EVENT = f"""
    (SELECT 1 FROM mqlite_steps WHERE {EVENT_WAITS} AND run + 0 = s.run + 0 LIMIT 1) = 1"""

# The row of a first event has no value, and stays after the run has read that event.
IS_UNREAD = """(s.is_appended
                OR (SELECT w.state = 'done' AND w.ordinal = 0 FROM mqlite_steps AS w
                     WHERE w.run = s.run AND w.name = s.event AND w.position = 0))"""

EVENTS = f"""SELECT run, substr(name, {len(EVENT) + 1}) AS event, value IS NOT NULL AS is_appended
                  FROM mqlite_steps WHERE {INDEXED} AND kind || '' = 'event'"""

MAX_EVENTS = 10_000
"""The most events that are checked, from the newest run on."""

KINDS = {
    "waiting": "'wait', 'receive', 'gather'",
    "event": "'wait', 'receive'",
    "children": "'gather'",
    "sleep": "'sleep'",
}

RUN_IDS = {
    **{
        reason: f"""SELECT run FROM mqlite_steps AS s
                     WHERE {INDEXED} AND kind || '' IN ({kinds}) AND {IS_SUSPENDED}"""
        for reason, kinds in KINDS.items()
    },
    "unused_event": f"""SELECT run FROM ({EVENTS} ORDER BY run + 0 DESC LIMIT {MAX_EVENTS}) AS s
                         WHERE {WAITS_FOR_EVENT} AND {IS_UNREAD} AND {IS_SUSPENDED}""",
}
"""The subquery for the runs that wait, by reason."""

# replace() is the case-sensitive search that both databases have.
AWAITING = f"""SELECT run FROM mqlite_steps AS s
         WHERE {EVENT_WAITS} AND {IS_SUSPENDED}
           AND CASE kind WHEN 'wait' THEN name = %s
                    ELSE replace(CAST(value AS TEXT), %s, '') <> CAST(value AS TEXT) END"""
"""The subquery for the runs that wait for an event. Its parameters: the name, and that as JSON."""

UNUSED_EVENTS = Statement(f"""
    SELECT run, event
      FROM ({EVENTS} AND run + 0 BETWEEN %(first)s AND %(last)s
             ORDER BY run + 0 DESC LIMIT {MAX_EVENTS}) AS s
     WHERE {WAITS_FOR_EVENT} AND {IS_UNREAD} AND {IS_SUSPENDED}
     LIMIT %(limit)s
""")

TIMED_WAITS = Statement(f"""
    SELECT (SELECT CASE WHEN m.state = 'scheduled' AND m.delivery_count = 0 THEN m.queue END
              FROM mqlite_messages AS m WHERE m.id = s.run), count(*)
      FROM (SELECT run FROM mqlite_steps WHERE {EVENT_WAITS} LIMIT %(limit)s) AS s
     GROUP BY 1
""")

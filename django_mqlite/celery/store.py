"""The SQL of the table mqlite_celery. docs/development/internals.md lists the kinds of rows."""

import json
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Any, NamedTuple

from ..exceptions import PriorityRefused
from ..message import CELERY, CELERY_RETRY
from ..store import for_connection
from ..store.base.rules import IS_LARGE
from ..store.base.statement import Connection, Statement
from ..types import NewMessage

INSERT = "INSERT INTO mqlite_celery"
UPSERT = "ON CONFLICT (kind, name, member) DO UPDATE SET"
ROW = "kind = %(kind)s AND name = %(name)s"

GET = Statement(f"""
    SELECT value FROM mqlite_celery
     WHERE {ROW} AND member = '' AND coalesce(expires_at > %(now)s, true)
""")

# As in Celery's other backends, nothing replaces a success.
PUT = Statement(f"""
    {INSERT} AS old (kind, name, state, value, expires_at, body)
    VALUES (%(kind)s, %(name)s, %(state)s, %(value)s, %(expires_at)s, %(owner)s)
    {UPSERT} state = excluded.state, value = excluded.value, expires_at = excluded.expires_at,
             body = excluded.body
     WHERE coalesce(old.state, '') <> 'SUCCESS' OR old.expires_at <= %(now)s
""")

DELETE = Statement(f"DELETE FROM mqlite_celery WHERE {ROW}")

# Only correlation_id is compared as a plain column, so that its index is used.
IS_OF_TASK = "correlation_id = %(name)s AND content_type || '' = %(type)s"
OF_TASK = f"FROM mqlite_messages WHERE {IS_OF_TASK}"

MESSAGES = Statement(f"SELECT id, state {OF_TASK}")

MAX_COUNTED = 20_000
"""The scheduled messages of a queue among which retries are counted; each row has to be read."""

RETRIES = Statement(f"""
    SELECT count(*)
      FROM (SELECT delivery_count, reply_to FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'scheduled'
             ORDER BY visible_at LIMIT {MAX_COUNTED}) AS next
     WHERE delivery_count = 0 AND reply_to = '{CELERY_RETRY}'
""")

MAX_SEARCHED = 300
"""The unfinished messages that are searched for a task that will follow them."""

FIRST = f"ORDER BY queue LIMIT {MAX_SEARCHED}"
BODIES = "SELECT body, properties FROM mqlite_messages"

# One statement, so that a message cannot escape by changing its state.
UNFINISHED_BODIES = f"""(
    SELECT * FROM ({BODIES} WHERE state = 'active' {FIRST}) AS active
     UNION ALL
    SELECT * FROM ({BODIES} WHERE state = 'locked' {FIRST}) AS running
     UNION ALL
    SELECT * FROM ({BODIES} WHERE state = 'scheduled' {FIRST}) AS later
) AS unfinished"""

PREDECESSORS_ON_SQLITE = Statement(f"""
    SELECT count(*), max(instr(body, %(id)s)) FROM {UNFINISHED_BODIES}
""")

PREDECESSORS_ON_POSTGRESQL = Statement(f"""
    SELECT count(*), max(position(%(id)s IN body)) FROM {UNFINISHED_BODIES}
""")

EACH_PREDECESSOR_ON_SQLITE = Statement(f"""
    SELECT instr(body, %(id)s), properties FROM {UNFINISHED_BODIES}
""")

EACH_PREDECESSOR_ON_POSTGRESQL = Statement(f"""
    SELECT position(%(id)s IN body), CAST(properties AS TEXT) FROM {UNFINISHED_BODIES}
""")

RESULT = Statement(f"""
    SELECT id, CAST(result AS TEXT) {OF_TASK} AND result IS NOT NULL AND kept_until + 0 > %(now)s
     UNION ALL
    SELECT 0, value FROM mqlite_celery
     WHERE kind = 'result' AND name = %(name)s AND member = ''
       AND coalesce(expires_at > %(now)s, true)
""")

BATCH = [f"name{number}" for number in range(100)]
BATCH_ROWS = ", ".join(f"(%({name})s)" for name in BATCH)

# Subqueries, because PostgreSQL may answer a join by reading all results.
RESULTS = Statement(f"""
    WITH tasks (task) AS (VALUES {BATCH_ROWS})
    SELECT task, coalesce(
           (SELECT CAST(result AS TEXT) FROM mqlite_messages
             WHERE correlation_id = task AND content_type || '' = %(type)s
               AND result IS NOT NULL AND kept_until + 0 > %(now)s
             ORDER BY id + 0 DESC LIMIT 1),
           (SELECT value FROM mqlite_celery
             WHERE kind = 'result' AND name = task AND member = ''
               AND coalesce(expires_at > %(now)s, true)))
      FROM tasks
""")

FORGET = Statement(f"""
    UPDATE mqlite_messages SET result = NULL WHERE {IS_OF_TASK} AND result IS NOT NULL
""")

FORGET_MESSAGE = Statement("""
    UPDATE mqlite_messages SET result = NULL WHERE id = %(id)s AND result IS NOT NULL
""")

OPEN_CHORD = Statement(f"""
    {INSERT} (kind, name, total, value, expires_at, body)
    VALUES ('chord', %(name)s, %(total)s, %(value)s, %(expires_at)s, %(owner)s)
    {UPSERT} number = 0, total = excluded.total, value = excluded.value,
             expires_at = excluded.expires_at, body = excluded.body
""")

# A chord whose size is known does not expire, because a member may wait for any time.
# Celery also sets the size of a group that is nested in a header, which has no row. Before Celery
# 5.7, that group has the chord's id, and its size must not replace the chord's.
SIZE_CHORD = Statement("""
    UPDATE mqlite_celery
       SET total = CASE WHEN total > %(total)s THEN total ELSE %(total)s END, expires_at = NULL
     WHERE kind = 'chord' AND name = %(name)s AND member = ''
""")

# The row's lock orders the members.
COUNT = Statement(f"""
    {INSERT} AS old (kind, name, number, expires_at)
    VALUES ('chord', %(name)s, %(count)s, %(expires_at)s)
    {UPSERT} number = old.number + excluded.number
    RETURNING number >= total AND number - %(count)s < total
""")

ADD_PARTS_ON_SQLITE = Statement(f"""
    {INSERT} (kind, name, member, number, state, value)
    SELECT 'part', %(name)s, json_extract(value, '$[0]'), json_extract(value, '$[1]'),
           json_extract(value, '$[2]'), json_extract(value, '$[3]')
      FROM json_each(%(parts)s) WHERE true
    ON CONFLICT DO NOTHING
""")

ADD_PARTS_ON_POSTGRESQL = Statement(f"""
    {INSERT} (kind, name, member, number, state, value)
    SELECT 'part', %(name)s, value ->> 0, (value ->> 1)::bigint, value ->> 2, value ->> 3
      FROM jsonb_array_elements(%(parts)s::jsonb)
    ON CONFLICT DO NOTHING
""")

REPLACE_PART = Statement("""
    UPDATE mqlite_celery SET state = %(state)s, value = %(value)s
     WHERE kind = 'part' AND name = %(name)s AND member = %(member)s AND state <> 'SUCCESS'
""")

PARTS = Statement("""
    SELECT member, state, value FROM mqlite_celery WHERE kind = 'part' AND name = %(name)s
       AND EXISTS (SELECT 1 FROM mqlite_celery
                    WHERE kind = 'chord' AND name = %(name)s AND member = '' AND number >= total)
     ORDER BY number, member
""")

LOCK_RATE = Statement(f"""
    {INSERT} AS old (kind, name, total) VALUES ('rate', %(name)s, 0) {UPSERT} total = old.total
    RETURNING number, total
""")

SET_RATE = Statement("""
    UPDATE mqlite_celery SET number = %(number)s, total = %(total)s
     WHERE kind = 'rate' AND name = %(name)s AND member = ''
""")

# Only so many retries go uncounted, but a rate limit or Reject can return a task more often.
FORGET_POSTPONEMENTS = Statement("""
    UPDATE mqlite_messages SET uncounted_retries = %(keep)s
     WHERE id = %(id)s AND uncounted_retries > %(keep)s
""")

DUE = Statement(f"""
    SELECT kind, name, CASE kind WHEN 'ended' THEN value END, CASE WHEN NOT {IS_LARGE} THEN body END
      FROM mqlite_celery
     WHERE expires_at <= %(now)s ORDER BY expires_at LIMIT %(limit)s
""")

BODY = Statement(f"SELECT body FROM mqlite_celery WHERE {ROW} AND member = ''")

ANY_DUE = "SELECT 1 FROM mqlite_celery WHERE expires_at <= %(now)s ORDER BY expires_at LIMIT 1"

# Without coalesce(), PostgreSQL may read the whole partial index of expires_at.
IS_DUE = f"{ROW} AND member = '' AND coalesce(expires_at <= %(now)s, false)"

TAKE = Statement(f"DELETE FROM mqlite_celery WHERE {IS_DUE}")

TAKE_UNLOCKED = Statement(f"""
    DELETE FROM mqlite_celery
     WHERE {IS_DUE} AND EXISTS (SELECT FROM mqlite_celery WHERE {IS_DUE} FOR UPDATE SKIP LOCKED)
""")

EXPIRE = Statement(f"UPDATE mqlite_celery SET expires_at = %(at)s WHERE {ROW} AND member = ''")


class ChordPart(NamedTuple):
    """The outcome of a chord's member, and the join to enqueue if that member is the last."""

    chord_id: str
    task_id: str
    position: int
    state: str
    encoded_outcome: str
    join: NewMessage


def add_parts(connection: Connection, parts: list[ChordPart], now: int) -> Iterator[NewMessage]:
    """Count members, or replace their failures; yield the join of each chord that they fill."""
    add = ADD_PARTS_ON_POSTGRESQL if connection.vendor == "postgresql" else ADD_PARTS_ON_SQLITE
    for name in sorted({part.chord_id for part in parts}):  # so that two batches cannot deadlock
        members = [part for part in parts if part.chord_id == name]
        rows = [(part.task_id, part.position, part.state, part.encoded_outcome) for part in members]
        count = add.run(connection, name=name, parts=json.dumps(rows, ensure_ascii=False))
        if count < len(rows):
            for member, _, state, value in rows:
                REPLACE_PART.run(connection, name=name, member=member, state=state, value=value)
        if count and Records(connection, now).count_members(name, count):
            yield with_allowed_priority(connection, members[-1].join)


def with_allowed_priority(connection: Connection, internal: NewMessage) -> NewMessage:
    """Return a join or a report, without its priority if its queue is strict_fifo."""
    try:
        for_connection(connection).enqueue.check_rules(internal.queue, [internal])
    except PriorityRefused:
        return internal._replace(priority=0)
    return internal


def _as_in_signature(task_id: str) -> bytes:
    return f'"task_id":{json.dumps(task_id, ensure_ascii=False)}'.encode()


class Records(NamedTuple):
    """The table on one connection at one time."""

    connection: Connection
    now: int
    postpones: bool = True
    """On libSQL, put() shares the next statement's request, so its error ends the transaction."""
    owner: str | None = None
    """The schema that new rows belong to. Only TenantRecords has one."""

    def get(self, kind: str, name: str) -> str | None:
        """Return the value of a row that has not expired."""
        return GET.text(self.connection, kind=kind, name=name, now=self.now)

    def put(self, kind: str, name: str, value: str, keep_ms: int, state: str | None = None) -> None:
        """Store a row, unless it would replace a success."""
        row = {"kind": kind, "name": name, "value": value, "state": state}
        owner = self.owner and self.owner.encode()
        write = PUT.submit if self.postpones else PUT.run
        write(self.connection, now=self.now, expires_at=self.now + keep_ms, owner=owner, **row)

    def delete(self, kind: str, name: str) -> None:
        """Delete a row, and with a chord its parts."""
        DELETE.submit(self.connection, kind=kind, name=name)
        if kind == "chord":
            self.delete("part", name)

    def expire(self, kind: str, name: str, after_ms: int) -> None:
        EXPIRE.run(self.connection, kind=kind, name=name, at=self.now + after_ms)

    def messages(self, task_id: str) -> list[tuple[Any, ...]]:
        """Return the id and the state of each message of the task."""
        return MESSAGES.all(self.connection, name=task_id, type=CELERY)

    def results(self, task_ids: Sequence[str]) -> dict[str, str]:
        """Return each task's newest result in a message, or else its state in the table."""
        values: dict[str, object] = {"type": CELERY, "now": self.now}
        if len(task_ids) == 1:
            rows = RESULT.all(self.connection, name=task_ids[0], **values)
            return {task_ids[0]: max(rows)[1]} if rows else {}
        rows = []
        for start in range(0, len(task_ids), len(BATCH)):
            batch = zip_longest(BATCH, task_ids[start : start + len(BATCH)], fillvalue="")
            rows += RESULTS.all(self.connection, **values, **dict(batch))
        return {task_id: value for task_id, value in rows if value is not None}

    def has_predecessor(self, task_id: str) -> bool | None:
        """Return whether an unfinished message names the task; None if there are too many."""
        is_postgresql = self.connection.vendor == "postgresql"
        search = PREDECESSORS_ON_POSTGRESQL if is_postgresql else PREDECESSORS_ON_SQLITE
        ((count, position),) = search.all(self.connection, id=_as_in_signature(task_id))
        return None if count >= MAX_SEARCHED and not position else bool(position)

    def search_predecessors(self, task_id: str) -> list[tuple[Any, ...]]:
        """Return the position of the task's id in each searched message, and its properties."""
        is_postgresql = self.connection.vendor == "postgresql"
        search = EACH_PREDECESSOR_ON_POSTGRESQL if is_postgresql else EACH_PREDECESSOR_ON_SQLITE
        return search.all(self.connection, id=_as_in_signature(task_id))

    def forget(self, task_id: str) -> None:
        FORGET.run(self.connection, name=task_id, type=CELERY)
        self.delete("result", task_id)

    def open_chord(
        self, name: str, shape: str | None, keep_ms: int, total: int | None = None
    ) -> None:
        """Begin a chord, which expires unless size_chord() follows."""
        row = {"name": name, "value": shape, "total": total}
        owner = self.owner and self.owner.encode()
        OPEN_CHORD.run(self.connection, expires_at=self.now + keep_ms, owner=owner, **row)
        self.delete("part", name)

    def chord_name(self, group_id: str) -> str:
        """Return the name under which a chord was opened."""
        return group_id

    def size_chord(self, name: str, total: int) -> None:
        SIZE_CHORD.run(self.connection, name=name, total=total)

    def count_members(self, name: str, count: int) -> bool:
        """Add to a chord's count and return whether that has filled it.

        If the chord has already ended, its new row expires at once, with any late parts.
        """
        return bool(COUNT.value(self.connection, name=name, count=count, expires_at=0))

    def full_chord(self, name: str) -> tuple[list[tuple[Any, ...]], str | None] | None:
        """Return the parts and the shape of a chord, or None unless all members have ended."""
        parts = PARTS.all(self.connection, name=name)
        return (parts, self.get("chord", name)) if parts else None

    def lock_rate(self, name: str) -> tuple[int, int]:
        """Lock a task's rate limit; return the times of its last token and last postponement."""
        ((taken, last),) = LOCK_RATE.all(self.connection, name=name)
        return taken, last

    def set_rate(self, name: str, taken: int, last: int) -> None:
        SET_RATE.run(self.connection, name=name, number=taken, total=last)

    def forget_postponements(self, id: int, keep: int = 0) -> None:
        FORGET_POSTPONEMENTS.run(self.connection, id=id, keep=keep)

    def due(self, limit: int) -> list[tuple[Any, ...]]:
        """Return the kind and name of expired rows, with the value and body of each end record.

        Like a claim, the batch ends with its first large body.
        """
        rows = DUE.all(self.connection, now=self.now, limit=limit)
        for index, (kind, name, value, body) in enumerate(rows):
            if kind == "ended" and body is None:
                bodies = BODY.all(self.connection, kind=kind, name=name)  # it may be gone by now
                return [*rows[:index], *((kind, name, value, large) for (large,) in bodies)]
        return rows

    def take(self, kind: str, name: str) -> bool:
        """Delete an expired row; return False if it is gone, renewed or in use."""
        take = TAKE_UNLOCKED if self.connection.vendor == "postgresql" else TAKE
        is_taken = take.run(self.connection, kind=kind, name=name, now=self.now) > 0
        if is_taken and kind == "chord":
            self.delete("part", name)
        return is_taken

"""The SQL of the table mqlite_celery. `kind` determines the meaning of a row's other columns.

result   `name` is a task's id. The result of a successful run is in its message instead.
group    a saved GroupResult.
chord    `number` counts the members that have ended, minus those that were added; `total` is the
         size of the header, once it is known; `value` is a header that has nested groups.
part     the outcome of a chord's `member`; `number` is its position.
revoked  a task that was revoked before its message, or that of its retry, was stored.
rate     a task's rate limit: `number` is the time of its next token, and `total` the latest time
         to which a message was postponed, both in microseconds.
ended    a trigger's note that message `number` has ended outside Celery's tracer; `state` is the
         reason. It expires at once, so that one query finds all work for the sweep.
"""

from ..store.statement import Statement

INSERT = "INSERT INTO mqlite_celery"
UPSERT = "ON CONFLICT (kind, name, member) DO UPDATE SET"
ROW = "kind = %(kind)s AND name = %(name)s"

GET = Statement(f"""
    SELECT value FROM mqlite_celery
     WHERE {ROW} AND member = '' AND coalesce(expires_at > %(now)s, true)
""")

# As in Celery's other backends, nothing replaces a success.
PUT = Statement(f"""
    {INSERT} AS old (kind, name, state, value, expires_at)
    VALUES (%(kind)s, %(name)s, %(state)s, %(value)s, %(expires_at)s)
    {UPSERT} state = excluded.state, value = excluded.value, expires_at = excluded.expires_at
     WHERE coalesce(old.state, '') <> 'SUCCESS' OR old.expires_at <= %(now)s
""")

DELETE = Statement(f"DELETE FROM mqlite_celery WHERE {ROW}")

# Only correlation_id is compared as a plain column, so that its index is used.
OF_TASK = "FROM mqlite_messages WHERE correlation_id = %(name)s AND content_type || '' = %(type)s"

MESSAGES = Statement(f"SELECT id, state {OF_TASK}")

RESULT = Statement(f"""
    SELECT id, CAST(result AS TEXT) {OF_TASK} AND result IS NOT NULL AND kept_until + 0 > %(now)s
     UNION ALL
    SELECT 0, value FROM mqlite_celery
     WHERE kind = 'result' AND name = %(name)s AND member = ''
       AND coalesce(expires_at > %(now)s, true)
""")
"""The stored results of a task. The one with the highest id counts."""

FORGET = Statement(f"""
    UPDATE mqlite_messages SET result = NULL
     WHERE id IN (SELECT id {OF_TASK} AND result IS NOT NULL)
""")

OPEN_CHORD = Statement(f"""
    {INSERT} (kind, name, value, expires_at) VALUES ('chord', %(name)s, %(value)s, %(expires_at)s)
    {UPSERT} number = 0, total = NULL, value = excluded.value, expires_at = excluded.expires_at
""")

# A chord whose size is known does not expire, because each of its members ends eventually.
# Celery also sets the size of a group that is nested in a header, which has no row.
SIZE_CHORD = Statement("""
    UPDATE mqlite_celery SET total = %(total)s, expires_at = NULL
     WHERE kind = 'chord' AND name = %(name)s AND member = ''
""")

FULL_CHORD = Statement("""
    SELECT value FROM mqlite_celery
     WHERE kind = 'chord' AND name = %(name)s AND member = '' AND number >= total
""")

COUNT = Statement(f"""
    {INSERT} AS old (kind, name, number, expires_at)
    VALUES ('chord', %(name)s, %(count)s, %(expires_at)s)
    {UPSERT} number = old.number + excluded.number
    RETURNING number = total
""")
"""Add to a chord's count and return whether it is full. The row's lock orders the members."""

ADD_PART = Statement(f"""
    {INSERT} (kind, name, member, number, state, value)
    VALUES ('part', %(name)s, %(member)s, %(number)s, %(state)s, %(value)s)
    ON CONFLICT DO NOTHING
""")

REPLACE_PART = Statement("""
    UPDATE mqlite_celery SET state = %(state)s, value = %(value)s
     WHERE kind = 'part' AND name = %(name)s AND member = %(member)s AND state <> 'SUCCESS'
""")

PARTS = Statement("""
    SELECT member, state, value FROM mqlite_celery WHERE kind = 'part' AND name = %(name)s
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

DUE = Statement("""
    SELECT kind, name FROM mqlite_celery WHERE expires_at <= %(now)s
     ORDER BY expires_at LIMIT %(limit)s
""")

TAKE_DUE = Statement(f"""
    DELETE FROM mqlite_celery WHERE {ROW} AND member = '' AND expires_at + 0 <= %(now)s
    RETURNING number, state, value, body
""")

STATE = Statement("SELECT state FROM mqlite_messages WHERE id = %(id)s")

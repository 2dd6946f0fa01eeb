"""The trigger functions of migration 0008, which work with any search_path of their caller.

`SET search_path` on a function would store the name of the schema, which can be renamed or cloned.
The other functions need no change: a caller that finds them also finds the tables beside them.
"""

from . import _0005_postgresql, _0007_postgresql
from ._0005_postgresql import FIRST_WAITING, IS_HEAD, PINNED, PROMOTE_FIRST
from ._0007_postgresql import ADMITTED, WAITING

# These two cannot be functions, because the trigger would not find them either.
ENTER_SCHEMA = """IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF"""

LEAVE_SCHEMA = """IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF"""

# A dump empties the search_path. Its rows already have their heads and turns, and arrive in any
# order: if a trigger promoted a blocked message, the unique index would refuse the real head.
IS_RESTORE = "current_schema() IS NULL"

LINE_JOIN = f"""
CREATE OR REPLACE FUNCTION mqlite_line_join() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF {IS_RESTORE} THEN
        RETURN NULL;
    END IF;
    {ENTER_SCHEMA};
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    {PROMOTE_FIRST};
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

LINE_LEAVE = f"""
CREATE OR REPLACE FUNCTION mqlite_line_leave() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF current_setting('mqlite.unlocked', true) = OLD.id::text THEN
        RETURN NULL;
    END IF;
    {ENTER_SCHEMA};
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT id FROM mqlite_messages
                  WHERE queue = OLD.queue AND line BETWEEN OLD.line AND OLD.line AND blocked
                  ORDER BY line, id LIMIT 1);
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

LINE_RETURN = f"""
CREATE OR REPLACE FUNCTION mqlite_line_return() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = true
     WHERE {IS_HEAD} AND state IN ('active', 'scheduled')
       AND id + 0 > {FIRST_WAITING};
    {PROMOTE_FIRST};
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

KEY_JOIN = f"""
CREATE OR REPLACE FUNCTION mqlite_key_join() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
DECLARE
    queue TEXT := NEW.queue;
    key TEXT := coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, '');
    callers_path TEXT;
BEGIN
    IF NEW.turn <> 0 OR NEW.state <> 'active' OR NEW.blocked OR {IS_RESTORE} THEN
        RETURN NEW;
    END IF;
    {ENTER_SCHEMA};
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM mqlite_note_key(queue, key);
    ELSIF NOT EXISTS (SELECT FROM {WAITING})
       AND (SELECT count(*) FROM ({ADMITTED}) AS admitted) < mqlite_key_room(queue, key, 1) THEN
        NEW.turn := (SELECT last_turn FROM mqlite_queues WHERE name = queue);
    ELSE
        PERFORM mqlite_note_key(queue, key);
    END IF;
    {LEAVE_SCHEMA};
    RETURN NEW;
END
$$
"""

KEY_CHANGE = f"""
CREATE OR REPLACE FUNCTION mqlite_key_change() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF TG_OP = 'DELETE' AND OLD.finished_at <> 0 THEN
        RETURN NULL;
    END IF;
    {ENTER_SCHEMA};
    PERFORM mqlite_note_key(OLD.queue, coalesce('key:' || OLD.limit_key, 'group:' || OLD.line, ''));
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

FUNCTIONS = [LINE_JOIN, LINE_LEAVE, LINE_RETURN, KEY_JOIN, KEY_CHANGE]

PREVIOUS = [
    *(_0005_postgresql.LINE_JOIN, _0005_postgresql.LINE_LEAVE, _0005_postgresql.LINE_RETURN),
    *(_0007_postgresql.KEY_JOIN, _0007_postgresql.KEY_CHANGE),
]

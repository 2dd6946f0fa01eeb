"""The functions that lock names and queues. docs/internals.md explains them.

1836149761 is the class of the locks of lines, and 1836149764 that of the gates of queues
(store/postgresql/base.py). A block with an EXCEPTION clause releases the locks that it has taken
when it fails.
"""

from . import _0001_postgresql as before

# The advisory lock of a name.
LOCK_KEY = """
CREATE OR REPLACE FUNCTION mqlite_lock_key(kind INTEGER, queue TEXT, name TEXT) RETURNS BIGINT
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(queue || '/' || name, kind)
$$
"""

# The advisory lock that is shared by the transactions that lock names of the queue with rows.
OVERFLOW_KEY = """
CREATE OR REPLACE FUNCTION mqlite_overflow_key(kind INTEGER, queue TEXT) RETURNS BIGINT
LANGUAGE sql IMMUTABLE AS $$
    SELECT kind::bigint * 1024 + mqlite_bucket(queue, '')
$$
"""

# Nothing can interrupt the expression between the two calls, so no lock of the session remains.
IS_FREE = """
CREATE OR REPLACE FUNCTION mqlite_is_free(key BIGINT) RETURNS BOOLEAN LANGUAGE sql VOLATILE AS $$
    SELECT CASE WHEN pg_try_advisory_lock(key) THEN pg_advisory_unlock(key) ELSE false END
$$
"""

# The row is an expired receipt of no message, which the reaper deletes once it is not locked.
LOCK_ROW = """
CREATE OR REPLACE FUNCTION mqlite_lock_row(key BIGINT) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    VALUES (0, key::text, '', 'complete', 'lock', 0)
    ON CONFLICT (message, lock_token) DO UPDATE SET expires_at = 0 WHERE false;
END
$$
"""

# The first 32 names of a transaction get advisory locks. The others get rows, because the lock
# table of the server is small. Nobody waits for the row of a name while holding its advisory lock.
# The shared lock of the bucket excludes processes of the previous release, which lock only that.
LOCK = """
CREATE OR REPLACE FUNCTION mqlite_lock(kind INTEGER, queue TEXT, name TEXT) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    key BIGINT := mqlite_lock_key(kind, queue, name);
    held BIGINT[] := coalesce(nullif(current_setting('mqlite.locks', true), ''), '{}');
BEGIN
    IF key = ANY (held) THEN
        RETURN;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(kind, mqlite_bucket(queue, name));
    IF cardinality(held) < 32 THEN
        BEGIN
            PERFORM pg_advisory_xact_lock(key);
            IF NOT mqlite_is_free(mqlite_overflow_key(kind, queue)) THEN
                RAISE 'another transaction may hold the row';
            END IF;
        EXCEPTION WHEN raise_exception THEN
            PERFORM mqlite_lock_row(key);
            PERFORM pg_advisory_xact_lock(key);
        END;
        PERFORM set_config('mqlite.locks', (held || key)::text, true);
    ELSE
        PERFORM pg_advisory_xact_lock_shared(mqlite_overflow_key(kind, queue));
        PERFORM mqlite_lock_row(key);
        IF NOT mqlite_is_free(key) THEN
            BEGIN
                PERFORM pg_advisory_xact_lock(key);
                RAISE 'the previous holder has ended';
            EXCEPTION WHEN raise_exception THEN
                NULL;
            END;
        END IF;
    END IF;
END
$$
"""

# The order begins with the bucket, which is the order of the previous release.
LOCK_ALL = """
CREATE OR REPLACE FUNCTION mqlite_lock_all(kind INTEGER, queues TEXT[], names TEXT[]) RETURNS void
LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM mqlite_lock(kind, queue, name)
       FROM (SELECT DISTINCT mqlite_bucket(queue, name), mqlite_lock_key(kind, queue, name),
                    queue, name
               FROM unnest(queues, names) AS given (queue, name)
              WHERE name IS NOT NULL
              ORDER BY 1, 2) AS ordered;
END
$$
"""

# Only a wait shows that a row is being inserted. After 100 misses, a transaction tries the names
# of a queue with an overflow with a falling probability. A sweep then stays short, and each sweep
# tries other names, although all of them meet the rows in the same order.
TRY_LOCK = """
CREATE OR REPLACE FUNCTION mqlite_try_lock(kind INTEGER, queue TEXT, name TEXT) RETURNS BOOLEAN
LANGUAGE plpgsql SET lock_timeout = '1ms' AS $$
DECLARE
    misses INTEGER := coalesce(nullif(current_setting('mqlite.misses', true), ''), '0');
BEGIN
    IF NOT mqlite_is_free(mqlite_lock_key(kind, queue, name)) THEN
        RETURN false;
    END IF;
    IF random() * misses >= 100 AND NOT mqlite_is_free(mqlite_overflow_key(kind, queue)) THEN
        PERFORM set_config('mqlite.misses', (misses + 1)::text, true);
        RETURN false;
    END IF;
    IF NOT pg_try_advisory_xact_lock_shared(kind, mqlite_bucket(queue, name)) THEN
        RETURN false;
    END IF;
    PERFORM mqlite_lock(kind, queue, name);
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    PERFORM set_config('mqlite.misses', (misses + 1)::text, true);
    RETURN false;
END
$$
"""

# Locks the lines of the messages, and returns those whose line a long transaction holds.
# It waits briefly first, because a line that many transactions use in turn is never free.
BUSY_LINES = """
CREATE OR REPLACE FUNCTION mqlite_busy_lines(ids BIGINT[]) RETURNS SETOF BIGINT LANGUAGE plpgsql
SET lock_timeout = '250ms' SET enable_seqscan = off AS $$
BEGIN
    PERFORM mqlite_lock_all(1836149761, array_agg(queue), array_agg(line))
       FROM mqlite_messages WHERE id = ANY (ids);
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
    WITH lines AS MATERIALIZED (
        SELECT id, queue, line FROM mqlite_messages WHERE id = ANY (ids) AND line IS NOT NULL)
    SELECT id FROM lines WHERE NOT mqlite_try_lock(1836149761, queue, line);
END
$$
"""

# The triggers call it. For a transaction that has not called mqlite_lock(), such as one of the
# previous release, it does what it did before.
LOCK_LINE = """
CREATE OR REPLACE FUNCTION mqlite_lock_line(queue TEXT, line TEXT) RETURNS void
LANGUAGE sql VOLATILE AS $$
    SELECT CASE WHEN current_setting('mqlite.locks', true) <> ''
                THEN mqlite_lock(1836149761, queue, line)
                ELSE pg_advisory_xact_lock(1836149761, mqlite_bucket(queue, line)) END
$$
"""

# A transaction may end one head without the lock of its line, and then promotes nobody.
LINE_LEAVE = """
CREATE OR REPLACE FUNCTION mqlite_line_leave() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('mqlite.unlocked', true) = OLD.id::text THEN
        RETURN NULL;
    END IF;
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = OLD.queue AND line = OLD.line AND blocked);
    RETURN NULL;
END
$$
"""

# A line without a head may therefore have earlier messages than the new one.
LINE_JOIN = """
CREATE OR REPLACE FUNCTION mqlite_line_join() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = NEW.queue AND line = NEW.line AND blocked)
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
                          AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    RETURN NULL;
END
$$
"""

# New senders overtake a transaction that waits for the row, but not one that waits for the gate.
# The gate is closed for only 3 s in 12, because a long transaction would otherwise stop all
# senders. The connection's own lock_timeout limits the whole wait.
LOCK_QUEUE = """
CREATE OR REPLACE FUNCTION mqlite_lock_queue(queue TEXT) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout TEXT := current_setting('lock_timeout');
    left_ms NUMERIC := nullif(extract(epoch FROM own_timeout::interval) * 1000, 0);
    attempt INTEGER := 0;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', least(left_ms, 3000)::integer::text, true);
            IF attempt % 4 = 0 THEN
                PERFORM pg_advisory_xact_lock(1836149764, mqlite_bucket(queue, ''));
            END IF;
            PERFORM FROM mqlite_queues WHERE name = queue FOR UPDATE;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            attempt := attempt + 1;
            left_ms := left_ms - 3000;
            IF left_ms <= 0 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);
END
$$
"""

# It changes only the catalog, but everybody waits while it waits for a transaction that uses the
# table. It therefore gives up after 2 s, and tries again after a pause.
SET_GENERATED = """
DO $$
BEGIN
    SET LOCAL lock_timeout = '2s';
    LOOP
        BEGIN
            ALTER TABLE mqlite_messages ALTER COLUMN id SET GENERATED {};
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(4);
        END;
    END LOOP;
END
$$
"""

FUNCTIONS = [
    *(LOCK_KEY, OVERFLOW_KEY, IS_FREE, LOCK_ROW, LOCK, LOCK_ALL, TRY_LOCK),
    *(BUSY_LINES, LOCK_LINE, LINE_LEAVE, LINE_JOIN, LOCK_QUEUE),
]
"""They can be created twice, because a migration of the project may need them earlier."""

CREATE = [*FUNCTIONS, SET_GENERATED.format("BY DEFAULT")]

DROP = [
    SET_GENERATED.format("ALWAYS"),
    *(
        function.replace("CREATE", "CREATE OR REPLACE")
        for function in (before.LOCK_LINE, before.LINE_LEAVE, before.LINE_JOIN)
    ),
    """
    DROP FUNCTION mqlite_lock_queue, mqlite_busy_lines, mqlite_try_lock, mqlite_lock_all,
                  mqlite_lock, mqlite_lock_row, mqlite_is_free, mqlite_overflow_key, mqlite_lock_key
    """,
]

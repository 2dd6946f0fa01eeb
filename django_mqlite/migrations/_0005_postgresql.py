"""The functions that enqueue, and that complete and claim, in one round trip each.

A connection caches the plans of a function's statements. Unlike prepared statements, this works
behind any transaction pooler. The numbers are the advisory locks of
store/postgresql/locks.py. Variables take precedence over columns, which a later release may add.
"""

from . import _0001_postgresql, _0003_postgresql

# A plan may be made while a table is empty, and be used when it has a million rows. These settings
# leave the planner one index per statement, and no statement joins tables.
PINNED = """SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off"""

HAS_KEY = f"""
CREATE OR REPLACE FUNCTION mqlite_has_key(name TEXT, key TEXT) RETURNS BOOLEAN LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS (SELECT FROM mqlite_messages AS m
                    WHERE m.queue = name AND m.unique_key = key
                      AND m.state IN ('active', 'locked', 'deferred', 'scheduled'));
END
$$
"""

# Returns NULL if the queue is missing, or if its rules or the unique key forbid the message.
# FOR KEY SHARE waits for a change of the rules, and then reads the new ones. The line is locked
# before the row gets its id, so that the ids of a line are in the order of the commits.
#
# The last value is true if a process needs a notification: it holds the listeners' lock, or it
# is a worker of an earlier release, which does not take that lock. Two settings of PINNED
# suffice to read the workers by index.
ENQUEUE = """
CREATE OR REPLACE FUNCTION mqlite_enqueue(
    queue TEXT, body BYTEA, content_type TEXT, delay_ms BIGINT, visible_at BIGINT, ttl_ms BIGINT,
    priority BIGINT, max_delivery_count BIGINT, message_id TEXT, correlation_id TEXT,
    reply_to TEXT, group_id TEXT, subject TEXT, properties TEXT, unique_key TEXT,
    now BIGINT, deduplicated BOOLEAN)
RETURNS TEXT LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    ordering TEXT;
    dedup_window BIGINT;
    default_ttl BIGINT;
    line TEXT;
    state TEXT;
    expires_at BIGINT;
    id BIGINT;
BEGIN
    IF unique_key IS NOT NULL THEN
        PERFORM mqlite_lock(1836149762, queue, unique_key);
    END IF;
    SELECT q.ordering_mode, q.dedup_window_ms, q.default_ttl_ms
      INTO ordering, dedup_window, default_ttl
      FROM mqlite_queues AS q
     WHERE q.name = queue
       AND pg_advisory_xact_lock_shared(1836149764, mqlite_bucket(queue, '')) IS NOT NULL
       FOR KEY SHARE;
    IF NOT FOUND OR (dedup_window > 0 AND NOT deduplicated)
       OR (ordering = 'group_fifo' AND group_id IS NULL)
       OR (ordering = 'strict_fifo' AND priority <> 0)
       OR (unique_key IS NOT NULL AND mqlite_has_key(queue, unique_key)) THEN
        RETURN NULL;
    END IF;

    now := coalesce(nullif(now, 0), floor(extract(epoch FROM clock_timestamp()) * 1000));
    visible_at := coalesce(visible_at, now + delay_ms);
    state := CASE WHEN visible_at > now THEN 'scheduled' ELSE 'active' END;
    expires_at := coalesce(visible_at + least(nullif(ttl_ms, 0), nullif(default_ttl, 0)), 0);
    line := CASE ordering WHEN 'strict_fifo' THEN '' ELSE group_id END;
    IF line IS NOT NULL THEN
        PERFORM mqlite_lock(1836149761, queue, line);
    END IF;
    INSERT INTO mqlite_messages AS m (
        queue, state, priority, line, blocked, visible_at, enqueued_at, expires_at,
        max_delivery_count, message_id, unique_key, correlation_id, reply_to, group_id, subject,
        content_type, properties, body)
    VALUES (
        queue, state, priority, line, line IS NOT NULL, visible_at, now, expires_at,
        max_delivery_count, message_id, unique_key, correlation_id, reply_to, group_id, subject,
        content_type, properties::json, body)
    RETURNING m.id INTO id;

    RETURN json_build_array(
        id, state, line, now, expires_at,
        NOT mqlite_is_free(1836149765)
        OR EXISTS (SELECT FROM mqlite_meta
                    WHERE key > 'worker:' AND key < 'worker;'
                      AND value NOT LIKE '%"mutes": true%'));
END
$$
"""

# `lane` is [queue, highest priority, lowest priority, first id]. The index mqlite_messages_active
# is entered at the highest priority and the first id, so that earlier entries are not read.
NEXT_IN_LANE = """SELECT id FROM mqlite_messages
             WHERE queue = lane ->> 0 AND state = 'active' AND NOT blocked
               AND priority <= (lane -> 1)::bigint AND priority >= (lane -> 2)::bigint
               AND id >= (lane -> 3)::bigint
               AND (expires_at = 0 OR expires_at > now)
             ORDER BY priority DESC, id"""

# Returns the unpaused queues in whose lanes a message is claimable, and whether they have limits.
CLAIMABLE = f"""
CREATE OR REPLACE FUNCTION mqlite_claimable(lanes JSONB, now BIGINT)
RETURNS TABLE (claimable TEXT, is_limited BOOLEAN) LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
DECLARE
    lane JSONB;
BEGIN
    FOR place IN 0 .. jsonb_array_length(lanes) - 1 LOOP
        lane := lanes -> place;
        RETURN QUERY
        SELECT name, max_in_flight > 0 OR rate_count > 0 FROM mqlite_queues
         WHERE name = lane ->> 0 AND NOT paused AND ({NEXT_IN_LANE} LIMIT 1) IS NOT NULL;
    END LOOP;
END
$$
"""

# `leases` has [lock token, retention or null, result, queue] for each of the ids. Returns false and
# changes nothing unless every lease is held, and its row and its line are free. A row that is
# locked stays as it is, so the writes need no guard of their own. The caller pins the plans.
COMPLETE = """
CREATE OR REPLACE FUNCTION mqlite_complete(ids BIGINT[], leases JSONB) RETURNS BOOLEAN
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    held BIGINT[];
    tokens TEXT[];
    queues TEXT[];
    retains BIGINT[];
    deleted BIGINT[];
    now BIGINT;
BEGIN
    SELECT array_agg(id), array_agg(lock_token), array_agg(queue), array_agg(retain),
           array_agg(id) FILTER (WHERE retain = 0)
      INTO held, tokens, queues, retains, deleted
      FROM (SELECT id, lock_token, queue,
                   coalesce((leases -> id::text ->> 1)::bigint,
                            (SELECT retain_completed_ms FROM mqlite_queues WHERE name = queue))
                       AS retain
              FROM mqlite_messages
             WHERE id = ANY (ids) AND lock_token = leases -> id::text ->> 0
               AND queue || '' = leases -> id::text ->> 3 AND locked_until > mqlite_now()
               AND (line IS NULL OR mqlite_try_lock(1836149761, queue, line))
               FOR UPDATE SKIP LOCKED) AS live;
    IF cardinality(held) IS DISTINCT FROM cardinality(ids) THEN
        RETURN false;
    END IF;

    now := mqlite_now();
    IF deleted IS NOT NULL THEN
        DELETE FROM mqlite_messages WHERE id = ANY (deleted);
    END IF;
    IF deleted IS DISTINCT FROM held THEN
        UPDATE mqlite_messages
           SET state = 'completed', finished_at = now,
               kept_until = now + retains[array_position(held, id)],
               result = (leases -> id::text ->> 2)::json, lock_token = NULL, locked_until = 0
         WHERE id = ANY (held);
    END IF;
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    SELECT unnest(held), unnest(tokens), unnest(queues), 'complete', '', now + 1800000;
    RETURN true;
END
$$
"""

UNLIMITED = "max_in_flight = 0 AND rate_count = 0"

# Claims at most `total` messages from the lanes in their order. A lane's fifth value is an index
# into `rooms`, which limits all lanes with that index together. The last three arguments configure
# the transaction, because no statement precedes the call: see store/postgresql/transactions.py.
#
# An extra row follows the messages, with a report in `errors` for store/postgresql/exchanges.py.
# Nothing is changed if a queue is missing or has limits, or if mqlite_complete() refuses. The
# statement that takes messages checks their queue again, because it sees later commits.
#
# `row_type` is NULL::mqlite_messages. A signature with this type would prevent DROP TABLE.
# After `send_wait`, the worker has given up, and a commit would count deliveries that never begin.
COMPLETE_AND_CLAIM = f"""
CREATE OR REPLACE FUNCTION mqlite_complete_and_claim(
    row_type ANYELEMENT, ids BIGINT[], leases JSONB, names TEXT[], lanes JSONB, rooms BIGINT[],
    total BIGINT, secret TEXT, worker TEXT, at_least BIGINT,
    clock TEXT, lock_wait TEXT, send_wait TEXT)
RETURNS SETOF ANYELEMENT LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
DECLARE
    deadline TIMESTAMPTZ := transaction_timestamp() + send_wait::interval;
    active REGCLASS := to_regclass('mqlite_messages_active');
    read BIGINT := -pg_stat_get_xact_tuples_returned(active);
    unlimited TEXT[];
    lane JSONB;
    share INTEGER;
    room BIGINT;
    duration BIGINT;
    taken BIGINT[];
    emptied INTEGER[] := '{{}}';
    now BIGINT;
    newest BIGINT;
    report mqlite_messages;
BEGIN
    IF clock IS NOT NULL THEN
        clock := set_config('mqlite.now', clock, true);
    END IF;
    IF lock_wait IS NOT NULL THEN
        lock_wait := set_config('lock_timeout', lock_wait, true);
    END IF;
    IF send_wait IS NOT NULL AND version() LIKE '%linux%' THEN
        send_wait := set_config('tcp_user_timeout', send_wait, true);
    END IF;
    unlimited := ARRAY(SELECT name FROM mqlite_queues WHERE name = ANY (names) AND {UNLIMITED});
    IF current_setting('transaction_isolation') <> 'read committed'
       OR cardinality(names) > cardinality(unlimited)
       OR (ids <> '{{}}' AND NOT mqlite_complete(ids, leases)) THEN
        report.errors := jsonb_build_object('unlimited', unlimited);
        RETURN NEXT report;
        RETURN;
    END IF;

    now := mqlite_now();
    FOR place IN 0 .. jsonb_array_length(lanes) - 1 LOOP
        lane := lanes -> place;
        share := lane -> 4;
        room := least(total, rooms[share]);
        CONTINUE WHEN room <= 0;
        SELECT greatest(lock_duration_ms, at_least),
               ARRAY({NEXT_IN_LANE} LIMIT room FOR NO KEY UPDATE SKIP LOCKED)
          INTO duration, taken
          FROM mqlite_queues WHERE name = lane ->> 0 AND NOT paused AND {UNLIMITED};
        CONTINUE WHEN NOT FOUND;
        IF cardinality(taken) < room THEN
            emptied := emptied || place;
        END IF;
        CONTINUE WHEN taken = '{{}}';
        total := total - cardinality(taken);
        rooms[share] := rooms[share] - cardinality(taken);
        now := mqlite_now();
        RETURN QUERY
        UPDATE mqlite_messages AS m
           SET state = 'locked', locked_at = now, locked_until = now + duration,
               lock_token = secret || lpad(to_hex(id), 16, '0'), locked_by = worker,
               delivery_count = least(delivery_count, 9223372036854775806) + 1
         WHERE id = ANY (taken)
        RETURNING m.*;
    END LOOP;
    IF clock_timestamp() > deadline THEN
        RAISE query_canceled USING MESSAGE = 'the claim took longer than its worker waits';
    END IF;

    read := coalesce(read + pg_stat_get_xact_tuples_returned(active), 0);
    IF read > 1000 AND has_sequence_privilege('mqlite_messages_id_seq', 'SELECT, USAGE') THEN
        newest := pg_sequence_last_value('mqlite_messages_id_seq');
    END IF;
    report.errors := jsonb_build_object(
        'now', now, 'read', read, 'emptied', emptied, 'newest', newest);
    RETURN NEXT report;
END
$$
"""

# The line triggers of migrations 0001 and 0003, with pinned plans. With `line = …` and min(id),
# the planner would scan the primary key, past all retained results, if one line is long.
FIRST_WAITING = """(SELECT id FROM mqlite_messages
                  WHERE queue = NEW.queue AND line BETWEEN NEW.line AND NEW.line AND blocked
                  ORDER BY line, id LIMIT 1)"""

IS_HEAD = """queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled')"""

PROMOTE_FIRST = f"""UPDATE mqlite_messages SET blocked = false
     WHERE id = {FIRST_WAITING}
       AND NOT EXISTS (SELECT FROM mqlite_messages WHERE {IS_HEAD})"""

LINE_JOIN = f"""
CREATE OR REPLACE FUNCTION mqlite_line_join() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    {PROMOTE_FIRST};
    RETURN NULL;
END
$$
"""

LINE_LEAVE = f"""
CREATE OR REPLACE FUNCTION mqlite_line_leave() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
BEGIN
    IF current_setting('mqlite.unlocked', true) = OLD.id::text THEN
        RETURN NULL;
    END IF;
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = {FIRST_WAITING.replace("NEW", "OLD")};
    RETURN NULL;
END
$$
"""

LINE_RETURN = f"""
CREATE OR REPLACE FUNCTION mqlite_line_return() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = true
     WHERE {IS_HEAD} AND state IN ('active', 'scheduled')
       AND id + 0 > {FIRST_WAITING};
    {PROMOTE_FIRST};
    RETURN NULL;
END
$$
"""

FUNCTIONS = [HAS_KEY, ENQUEUE, CLAIMABLE, COMPLETE, COMPLETE_AND_CLAIM]
FUNCTIONS += [LINE_JOIN, LINE_LEAVE, LINE_RETURN]
"""These statements are idempotent, because a project's migration may need the functions earlier."""

DROP = [
    _0003_postgresql.LINE_JOIN,
    _0003_postgresql.LINE_LEAVE,
    _0001_postgresql.LINE_RETURN.replace("CREATE", "CREATE OR REPLACE"),
    """
    DROP FUNCTION IF EXISTS mqlite_complete_and_claim, mqlite_complete, mqlite_claimable,
                            mqlite_enqueue, mqlite_has_key
    """,
]

"""The statements of migrations 0012 and 0013 on PostgreSQL.

They are idempotent, because a project's migration may need them earlier.
"""

from importlib import import_module

from . import _0005_postgresql, _0007_postgresql, _0013_sqlite
from ._0005_postgresql import PINNED
from ._0007_postgresql import ADMITTED, IS_NOTE, OF_KEY, WAITING

QUEUE_COLUMNS = _0013_sqlite.QUEUE_COLUMNS | {"has_key_rules": "BOOLEAN NOT NULL DEFAULT false"}

TAKES_TURNS = """(fair OR max_in_flight_per_key > 0 OR key_rate_count > 0 OR key_cost_rates <> ''
               OR has_key_rules)"""

IS_LIMITED = f"""(max_in_flight > 0 OR rate_count > 0 OR cost_rates <> ''
               OR {TAKES_TURNS})"""

ENQUEUE_TYPES = f"TEXT, BYTEA, TEXT, {'BIGINT, ' * 5}{'TEXT, ' * 7}"
"""The types of the first parameters of mqlite_enqueue(), up to `unique_key`."""

# Processes of the previous release call it without `cost`.
ENQUEUE = f"""
CREATE OR REPLACE FUNCTION mqlite_enqueue(
    queue TEXT, body BYTEA, content_type TEXT, delay_ms BIGINT, visible_at BIGINT, ttl_ms BIGINT,
    priority BIGINT, max_delivery_count BIGINT, message_id TEXT, correlation_id TEXT, reply_to TEXT,
    group_id TEXT, subject TEXT, properties TEXT, unique_key TEXT, limit_key TEXT, now BIGINT,
    deduplicated BOOLEAN, cost BIGINT DEFAULT 1)
RETURNS TEXT LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    ordering TEXT;
    dedup_window BIGINT;
    default_ttl BIGINT;
    turn BIGINT;
    line TEXT;
    state TEXT;
    expires_at BIGINT;
    id BIGINT;
BEGIN
    IF unique_key IS NOT NULL THEN
        PERFORM mqlite_lock(1836149762, queue, unique_key);
    END IF;
    SELECT q.ordering_mode, q.dedup_window_ms, q.default_ttl_ms,
           CASE WHEN {TAKES_TURNS} THEN 0 END
      INTO ordering, dedup_window, default_ttl, turn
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
        content_type, properties, body, limit_key, turn, cost)
    VALUES (
        queue, state, priority, line, line IS NOT NULL, visible_at, now, expires_at,
        max_delivery_count, message_id, unique_key, correlation_id, reply_to, group_id, subject,
        content_type, properties::json, body, limit_key, turn, cost)
    RETURNING m.id INTO id;

    RETURN json_build_array(id, state, line, now, expires_at, NOT mqlite_is_free(1836149765));
END
$$
"""

COMPLETE = """
CREATE OR REPLACE FUNCTION mqlite_complete(ids BIGINT[], leases JSONB) RETURNS BOOLEAN
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    successors JSONB := coalesce(leases -> 'successors', '[]');
    new JSONB;
    held BIGINT[];
    tokens TEXT[];
    queues TEXT[];
    retains BIGINT[];
    deleted BIGINT[];
    now BIGINT;
BEGIN
    IF leases ? 'hand_overs' THEN
        leases := (leases - 'successors') || (leases -> 'hand_overs');
    END IF;
    FOR place IN 0 .. jsonb_array_length(successors) - 1 LOOP
        new := successors -> place;
        PERFORM FROM mqlite_queues
          WHERE name = new ->> 'queue' AND ordering_mode = 'standard' AND dedup_window_ms = 0
            AND pg_try_advisory_xact_lock_shared(1836149764, mqlite_bucket(new ->> 'queue', ''))
            FOR KEY SHARE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
    END LOOP;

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
               result = (leases -> id::text ->> 2)::json, lock_token = NULL, locked_until = 0,
               body = coalesce(decode(leases -> id::text ->> 4, 'base64'), body)
         WHERE id = ANY (held);
    END IF;
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    SELECT unnest(held), unnest(tokens), unnest(queues), 'complete', '', now + 1800000;

    FOR place IN 0 .. jsonb_array_length(successors) - 1 LOOP
        new := successors -> place;
        IF mqlite_enqueue(
               new ->> 'queue', decode(new ->> 'body', 'base64'), new ->> 'content_type',
               (new ->> 'delay_ms')::bigint, (new ->> 'visible_at')::bigint,
               (new ->> 'ttl_ms')::bigint, (new ->> 'priority')::bigint,
               (new ->> 'max_delivery_count')::bigint, new ->> 'message_id',
               new ->> 'correlation_id', new ->> 'reply_to', new ->> 'group_id', new ->> 'subject',
               new ->> 'properties', new ->> 'unique_key', new ->> 'limit_key', now, false,
               coalesce((new ->> 'cost')::bigint, 1)) IS NULL
        THEN
            RAISE 'a successor was refused by its queue';
        END IF;
    END LOOP;
    RETURN true;
END
$$
"""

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
        SELECT name, {IS_LIMITED} FROM mqlite_queues
         WHERE name = lane ->> 0 AND NOT paused AND (SELECT id FROM mqlite_messages
             WHERE queue = lane ->> 0 AND state = 'active' AND NOT blocked
               AND priority <= (lane -> 1)::bigint AND priority >= (lane -> 2)::bigint
               AND id >= (lane -> 3)::bigint
               AND (expires_at = 0 OR expires_at > now)
             ORDER BY priority DESC, id LIMIT 1) IS NOT NULL;
    END LOOP;
END
$$
"""

COMPLETE_AND_CLAIM = f"""
CREATE OR REPLACE FUNCTION mqlite_complete_and_claim(
    row_type ANYELEMENT, ids BIGINT[], leases JSONB, names TEXT[], lanes JSONB, rooms BIGINT[],
    total BIGINT, secret TEXT, worker TEXT, at_least BIGINT, clock TEXT, lock_wait TEXT,
    send_wait TEXT)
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
    unlimited := ARRAY(SELECT name FROM mqlite_queues
                        WHERE name = ANY (names) AND NOT {IS_LIMITED});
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
               ARRAY(SELECT id FROM mqlite_messages
             WHERE queue = lane ->> 0 AND state = 'active' AND NOT blocked
               AND priority <= (lane -> 1)::bigint AND priority >= (lane -> 2)::bigint
               AND id >= (lane -> 3)::bigint
               AND (expires_at = 0 OR expires_at > now)
             ORDER BY priority DESC, id LIMIT room FOR NO KEY UPDATE SKIP LOCKED)
          INTO duration, taken
          FROM mqlite_queues WHERE name = lane ->> 0 AND NOT paused AND NOT {IS_LIMITED};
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

# The number of messages that the key may have admitted, as in store/turns/sqlite.py.
# store/key_rules.py describes the rows with a key's pauses and own limits.
KEY_ROOM = f"""
CREATE OR REPLACE FUNCTION mqlite_key_room(queue TEXT, key TEXT, at_least BIGINT) RETURNS BIGINT
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    room BIGINT;
    leases BIGINT;
    has_rate BOOLEAN;
    has_rules BOOLEAN;
    own JSONB;
BEGIN
    SELECT CASE WHEN fair THEN least(at_least, 64) ELSE 64 END, max_in_flight_per_key,
           key_rate_count > 0 OR key_cost_rates <> '', has_key_rules
      INTO room, leases, has_rate, has_rules
      FROM mqlite_queues WHERE name = queue;
    IF key NOT LIKE 'key:%' THEN
        RETURN room;
    END IF;
    IF has_rules THEN
        IF mqlite_rule(queue, 'pause:' || key) IS NOT NULL THEN
            RETURN 0;
        END IF;
        own := coalesce(mqlite_rule(queue, 'limits:' || substr(key, 5)), '{{}}');
        leases := coalesce((own ->> 'max_in_flight')::bigint, leases);
        has_rate := has_rate OR own ? 'rates' OR own ? 'cost_rates';
    END IF;
    IF has_rate THEN
        PERFORM FROM {OF_KEY}
            AND m.state || '' = 'scheduled' AND m.turn < 0 AND m.turn = -m.visible_at LIMIT 1;
        room := CASE WHEN FOUND THEN 0 ELSE 1 END;
    END IF;
    IF leases > 0 THEN
        room := least(room, leases - (SELECT count(*) FROM {OF_KEY} AND m.state || '' = 'locked'));
    END IF;
    RETURN greatest(room, 0);
END
$$
"""

# A function, so that the planner cannot turn the lookup into a join that reads all rules.
RULE = """
CREATE OR REPLACE FUNCTION mqlite_rule(queue TEXT, name TEXT) RETURNS TEXT LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
    RETURN (SELECT d.data_sha256 FROM mqlite_dedup AS d WHERE d.queue = queue AND d.key = name);
END
$$
"""

# Returns the number of notes that it has disposed of. It never waits: the note of a key is written
# again if another transaction holds one of the rows to change. The sort is of one key's first rows.
ADMIT = f"""
CREATE OR REPLACE FUNCTION mqlite_admit(queue TEXT, at_least BIGINT, batch BIGINT) RETURNS BIGINT
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
DECLARE
    notes TID[];
    keys TEXT[];
    key TEXT;
    done BIGINT;
    next_turn BIGINT;
    has_rules BOOLEAN;
    room BIGINT;
    changes BIGINT[];
    free BIGINT[];
BEGIN
    SELECT last_turn + 1, has_key_rules INTO next_turn, has_rules
      FROM mqlite_queues WHERE name = queue
       FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN 0;
    END IF;
    SELECT array_agg(note.ctid), array_agg(DISTINCT note.data_sha256), count(*)
      INTO notes, keys, done
      FROM (SELECT d.ctid, d.data_sha256 FROM mqlite_dedup AS d
             WHERE {IS_NOTE}
             ORDER BY d.key LIMIT batch) AS note;
    IF done = 0 THEN
        RETURN 0;
    END IF;
    DELETE FROM mqlite_dedup WHERE ctid = ANY (notes);
    UPDATE mqlite_queues SET last_turn = next_turn WHERE name = queue;
    FOREACH key IN ARRAY keys LOOP
        room := mqlite_key_room(queue, key, at_least);
        changes := ARRAY(
            SELECT id
              FROM (SELECT id, turn,
                           row_number() OVER (ORDER BY priority DESC, turn = 0, turn, id) AS place
                      FROM ({ADMITTED}
                             UNION ALL
                           (SELECT m.id, m.priority, m.turn FROM {WAITING}
                               AND (NOT has_rules OR m.group_id IS NULL
                                    OR mqlite_rule(queue, 'pause:group:' || m.group_id) IS NULL)
                             ORDER BY m.priority DESC, m.id LIMIT room)) AS first) AS placed
             WHERE (place <= room) = (turn = 0));
        CONTINUE WHEN changes = '{{}}';
        free := ARRAY(SELECT id FROM mqlite_messages WHERE id = ANY (changes)
                         FOR NO KEY UPDATE SKIP LOCKED);
        UPDATE mqlite_messages SET turn = CASE turn WHEN 0 THEN next_turn ELSE 0 END
         WHERE id = ANY (free) AND state || '' = 'active' AND blocked IS NOT TRUE;
        IF cardinality(free) < cardinality(changes) THEN
            PERFORM mqlite_note_key(queue, key);
            done := done - 1;
        END IF;
    END LOOP;
    RETURN done;
END
$$
"""

# Returns the result of mqlite_admit(), and the admitted messages in claim order as JSON. The
# previous release calls mqlite_next_turns(), whose rows end after the number of leases.
NEXT_CANDIDATES = f"""
CREATE OR REPLACE FUNCTION mqlite_next_candidates(
    queue TEXT, at_least BIGINT, batch BIGINT, wanted BIGINT, now BIGINT,
    OUT done BIGINT, OUT candidates TEXT)
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    done := mqlite_admit(queue, at_least, batch);
    SELECT coalesce(json_agg(json_build_array(id, priority, limit_key, (
               SELECT count(*) FROM mqlite_messages AS m
                WHERE m.queue = queue
                  AND coalesce('key:' || m.limit_key, 'group:' || m.line, '')
                      = 'key:' || next.limit_key
                  AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
                  AND m.state || '' = 'locked'), group_id, cost, size)), '[]')
      INTO candidates
      FROM (SELECT m.id, m.priority, m.limit_key, m.group_id, m.cost, length(m.body) AS size
              FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id
             LIMIT wanted FOR NO KEY UPDATE SKIP LOCKED) AS next;
END
$$
"""

# With outdated statistics, a plain statement might sort all admitted messages.
NEXT_COST = f"""
CREATE OR REPLACE FUNCTION mqlite_next_cost(queue TEXT, now BIGINT) RETURNS BIGINT
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN (SELECT CASE WHEN mqlite_rule(queue, 'pause:group:' || m.group_id) IS NULL
                        THEN m.cost ELSE 0 END
              FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id LIMIT 1);
END
$$
"""

QUEUES = [
    f"ALTER TABLE mqlite_queues ADD COLUMN IF NOT EXISTS {name} "
    + type_.replace("INTEGER", "BIGINT").replace("TEXT", 'TEXT COLLATE "C"')
    for name, type_ in QUEUE_COLUMNS.items()
]

# mqlite_lines_in_use() has no caller, but workers of the previous release need it to start.
MESSAGES = [
    "ALTER TABLE mqlite_messages ADD COLUMN IF NOT EXISTS cost BIGINT NOT NULL DEFAULT 1",
    f"DROP FUNCTION IF EXISTS mqlite_enqueue({ENQUEUE_TYPES}BIGINT, BOOLEAN)",
    f"DROP FUNCTION IF EXISTS mqlite_enqueue({ENQUEUE_TYPES}TEXT, BIGINT, BOOLEAN)",
    *(ENQUEUE, COMPLETE, CLAIMABLE, COMPLETE_AND_CLAIM),
    *(RULE, KEY_ROOM, ADMIT, NEXT_CANDIDATES, NEXT_COST),
]

DROP_QUEUES = [
    *(f"ALTER TABLE mqlite_queues DROP COLUMN IF EXISTS {name}" for name in QUEUE_COLUMNS),
    *_0013_sqlite.DELETE_HISTORY,
]

DROP_MESSAGES = [
    "ALTER TABLE mqlite_messages DROP COLUMN IF EXISTS cost",
    f"DROP FUNCTION IF EXISTS mqlite_enqueue({ENQUEUE_TYPES}TEXT, BIGINT, BOOLEAN, BIGINT)",
    "DROP FUNCTION IF EXISTS mqlite_next_candidates, mqlite_next_cost, mqlite_rule",
    _0005_postgresql.ENQUEUE,
    _0007_postgresql.ENQUEUE,
    _0007_postgresql.CLAIMABLE,
    _0007_postgresql.COMPLETE_AND_CLAIM,
    _0007_postgresql.KEY_ROOM,
    _0007_postgresql.ADMIT,
    import_module(f"{__package__}.0009_hand_overs").COMPLETE,
]

SET check_function_bodies = false;
CREATE FUNCTION public.mqlite_admit(queue text, at_least bigint, batch bigint) RETURNS bigint
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
DECLARE
    notes TID[];
    keys TEXT[];
    key TEXT;
    done BIGINT;
    next_turn BIGINT;
    room BIGINT;
    changes BIGINT[];
    free BIGINT[];
BEGIN
    SELECT last_turn + 1 INTO next_turn FROM mqlite_queues WHERE name = queue
       FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN 0;
    END IF;
    SELECT array_agg(note.ctid), array_agg(DISTINCT note.data_sha256), count(*)
      INTO notes, keys, done
      FROM (SELECT d.ctid, d.data_sha256 FROM mqlite_dedup AS d
             WHERE d.queue = queue AND d.key >= 'turn:' AND d.key < 'turn;'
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
                      FROM (SELECT m.id, m.priority, m.turn FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
               AND m.state || '' = 'active' AND m.turn < (SELECT 0)
             UNION ALL
            SELECT m.id, m.priority, m.turn FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
               AND m.state || '' = 'active' AND m.turn > (SELECT 0)
                             UNION ALL
                           (SELECT m.id, m.priority, m.turn FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked AND m.state || '' = 'active' AND m.turn = 0
                             ORDER BY m.priority DESC, m.id LIMIT room)) AS first) AS placed
             WHERE (place <= room) = (turn = 0));
        CONTINUE WHEN changes = '{}';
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
$$;


CREATE FUNCTION public.mqlite_adopt(queue text) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
BEGIN
    UPDATE mqlite_messages SET turn = 0, state = state
     WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                            WHERE id = ANY (ARRAY(SELECT id FROM (SELECT m.id, m.turn FROM mqlite_messages AS m
                              WHERE m.queue = queue AND m.state = 'active' AND NOT m.blocked
                              ORDER BY m.priority DESC, m.id LIMIT 100) AS front
              WHERE turn IS NULL)) AND turn IS NULL
                              FOR NO KEY UPDATE SKIP LOCKED));
    RETURN FOUND;
END
$$;


CREATE FUNCTION public.mqlite_bucket(queue text, name text) RETURNS integer
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (hashtextextended(queue || '/' || name, 0) & 1023)::integer
$$;


CREATE FUNCTION public.mqlite_busy_lines(ids bigint[]) RETURNS SETOF bigint
    LANGUAGE plpgsql
    SET lock_timeout TO '250ms'
    SET enable_seqscan TO 'off'
    AS $$
BEGIN
    PERFORM mqlite_lock_all(1836149761, array_agg(queue), array_agg(line))
       FROM mqlite_messages WHERE id = ANY (ids);
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
    WITH lines AS MATERIALIZED (
        SELECT id, queue, line FROM mqlite_messages WHERE id = ANY (ids) AND line IS NOT NULL)
    SELECT id FROM lines WHERE NOT mqlite_try_lock(1836149761, queue, line);
END
$$;


CREATE FUNCTION public.mqlite_celery_copied() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    DELETE FROM mqlite_celery
     WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
       AND EXISTS (
           SELECT 1 FROM mqlite_messages AS m
            WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
              AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    DELETE FROM mqlite_celery
     WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
       AND EXISTS (
           SELECT 1 FROM mqlite_messages AS m
            WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
              AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_celery_deleted() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
    VALUES ('ended', CAST(OLD.id AS TEXT), 0,
            json_build_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                   'role', OLD.reply_to, 'reason', 'Deleted', 'error_class', OLD.error_class,
                   'description', OLD.dead_letter_description), OLD.body)
        ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_celery_died() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
    VALUES ('ended', CAST(OLD.id AS TEXT), 0,
            json_build_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                   'role', OLD.reply_to, 'reason', NEW.dead_letter_reason,
                   'error_class', NEW.error_class, 'description', NEW.dead_letter_description),
            OLD.body)
        ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_celery_redriven() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    DELETE FROM mqlite_celery
     WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
       AND EXISTS (
           SELECT 1 FROM mqlite_messages AS m
            WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
              AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    DELETE FROM mqlite_celery
     WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
       AND EXISTS (
           SELECT 1 FROM mqlite_messages AS m
            WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
              AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_celery_sent() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF current_schema() IS NULL OR NOT (NEW.state IN ('active', 'scheduled') AND NEW.errors IS NULL) THEN
        RETURN NEW;
    END IF;
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    IF EXISTS (SELECT FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at) THEN
        DELETE FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at
               AND NEW.reply_to IS NULL
               AND CASE kind WHEN 'revoked' THEN CAST(value AS BIGINT) END
                   < NEW.enqueued_at - 10800000;
        IF NOT FOUND THEN
            NEW.reply_to := coalesce(NEW.reply_to, 'celery:next');
            NEW.state := 'scheduled';
            NEW.visible_at := NEW.enqueued_at;
        END IF;
    END IF;
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NEW;
END
$$;


CREATE FUNCTION public.mqlite_claimable(lanes jsonb, now bigint) RETURNS TABLE(claimable text, is_limited boolean)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
DECLARE
    lane JSONB;
BEGIN
    FOR place IN 0 .. jsonb_array_length(lanes) - 1 LOOP
        lane := lanes -> place;
        RETURN QUERY
        SELECT name, max_in_flight > 0 OR rate_count > 0 OR (fair OR max_in_flight_per_key > 0 OR key_rate_count > 0) FROM mqlite_queues
         WHERE name = lane ->> 0 AND NOT paused AND (SELECT id FROM mqlite_messages
             WHERE queue = lane ->> 0 AND state = 'active' AND NOT blocked
               AND priority <= (lane -> 1)::bigint AND priority >= (lane -> 2)::bigint
               AND id >= (lane -> 3)::bigint
               AND (expires_at = 0 OR expires_at > now)
             ORDER BY priority DESC, id LIMIT 1) IS NOT NULL;
    END LOOP;
END
$$;


CREATE FUNCTION public.mqlite_complete(ids bigint[], leases jsonb) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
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
               new ->> 'properties', new ->> 'unique_key', new ->> 'limit_key', now, false) IS NULL
        THEN
            RAISE 'a successor was refused by its queue';
        END IF;
    END LOOP;
    RETURN true;
END
$$;


CREATE FUNCTION public.mqlite_complete_and_claim(row_type anyelement, ids bigint[], leases jsonb, names text[], lanes jsonb, rooms bigint[], total bigint, secret text, worker text, at_least bigint, clock text, lock_wait text, send_wait text) RETURNS SETOF anyelement
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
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
    emptied INTEGER[] := '{}';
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
    unlimited := ARRAY(SELECT name FROM mqlite_queues WHERE name = ANY (names) AND max_in_flight = 0 AND rate_count = 0 AND NOT (fair OR max_in_flight_per_key > 0 OR key_rate_count > 0));
    IF current_setting('transaction_isolation') <> 'read committed'
       OR cardinality(names) > cardinality(unlimited)
       OR (ids <> '{}' AND NOT mqlite_complete(ids, leases)) THEN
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
          FROM mqlite_queues WHERE name = lane ->> 0 AND NOT paused AND max_in_flight = 0 AND rate_count = 0 AND NOT (fair OR max_in_flight_per_key > 0 OR key_rate_count > 0);
        CONTINUE WHEN NOT FOUND;
        IF cardinality(taken) < room THEN
            emptied := emptied || place;
        END IF;
        CONTINUE WHEN taken = '{}';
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
$$;


CREATE FUNCTION public.mqlite_enqueue(queue text, body bytea, content_type text, delay_ms bigint, visible_at bigint, ttl_ms bigint, priority bigint, max_delivery_count bigint, message_id text, correlation_id text, reply_to text, group_id text, subject text, properties text, unique_key text, now bigint, deduplicated boolean) RETURNS text
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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
$$;


CREATE FUNCTION public.mqlite_enqueue(queue text, body bytea, content_type text, delay_ms bigint, visible_at bigint, ttl_ms bigint, priority bigint, max_delivery_count bigint, message_id text, correlation_id text, reply_to text, group_id text, subject text, properties text, unique_key text, limit_key text, now bigint, deduplicated boolean) RETURNS text
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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
           CASE WHEN (fair OR max_in_flight_per_key > 0 OR key_rate_count > 0) THEN 0 END
      INTO ordering, dedup_window, default_ttl, turn
      FROM mqlite_queues AS q
     WHERE q.name = queue
       AND pg_advisory_xact_lock_shared(1836149764, mqlite_bucket(queue, '')) IS NOT NULL
       FOR KEY SHARE;
    IF NOT FOUND OR (dedup_window > 0 AND NOT deduplicated)
       OR (ordering = 'group_fifo' AND group_id IS NULL)
       OR (ordering = 'strict_fifo' AND priority <> 0)
       OR (limit_key IS NOT NULL AND turn IS NULL)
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
        content_type, properties, body, limit_key, turn)
    VALUES (
        queue, state, priority, line, line IS NOT NULL, visible_at, now, expires_at,
        max_delivery_count, message_id, unique_key, correlation_id, reply_to, group_id, subject,
        content_type, properties::json, body, limit_key, turn)
    RETURNING m.id INTO id;

    RETURN json_build_array(
        id, state, line, now, expires_at,
        NOT mqlite_is_free(1836149765)
        OR EXISTS (SELECT FROM mqlite_meta
                    WHERE key > 'worker:' AND key < 'worker;'
                      AND value NOT LIKE '%"mutes": true%'));
END
$$;


CREATE FUNCTION public.mqlite_follow_id() RETURNS trigger
    LANGUAGE plpgsql
    AS $_$
DECLARE
    ids REGCLASS := pg_get_serial_sequence(
        quote_ident(TG_TABLE_SCHEMA) || '.mqlite_messages', 'id');
BEGIN
    IF has_sequence_privilege(ids, 'SELECT') AND has_sequence_privilege(ids, 'UPDATE') THEN
        EXECUTE 'SELECT setval($1, $2) FROM ' || ids::text
                || ' WHERE last_value - (NOT is_called)::int < $2' USING ids, NEW.id;
    END IF;
    RETURN NEW;
END
$_$;


CREATE FUNCTION public.mqlite_has_key(name text, key text) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS (SELECT FROM mqlite_messages AS m
                    WHERE m.queue = name AND m.unique_key = key
                      AND m.state IN ('active', 'locked', 'deferred', 'scheduled'));
END
$$;


CREATE FUNCTION public.mqlite_is_free(key bigint) RETURNS boolean
    LANGUAGE sql
    AS $$
    SELECT CASE WHEN pg_try_advisory_lock(key) THEN pg_advisory_unlock(key) ELSE false END
$$;


CREATE FUNCTION public.mqlite_key_change() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF TG_OP = 'DELETE' AND OLD.finished_at <> 0 THEN
        RETURN NULL;
    END IF;
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    PERFORM mqlite_note_key(OLD.queue, coalesce('key:' || OLD.limit_key, 'group:' || OLD.line, ''));
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_key_join() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
DECLARE
    queue TEXT := NEW.queue;
    key TEXT := coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, '');
    callers_path TEXT;
BEGIN
    IF NEW.turn <> 0 OR NEW.state <> 'active' OR NEW.blocked OR current_schema() IS NULL THEN
        RETURN NEW;
    END IF;
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM mqlite_note_key(queue, key);
    ELSIF NOT EXISTS (SELECT FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked AND m.state || '' = 'active' AND m.turn = 0)
       AND (SELECT count(*) FROM (SELECT m.id, m.priority, m.turn FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
               AND m.state || '' = 'active' AND m.turn < (SELECT 0)
             UNION ALL
            SELECT m.id, m.priority, m.turn FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
               AND m.state || '' = 'active' AND m.turn > (SELECT 0)) AS admitted) < mqlite_key_room(queue, key, 1) THEN
        NEW.turn := (SELECT last_turn FROM mqlite_queues WHERE name = queue);
    ELSE
        PERFORM mqlite_note_key(queue, key);
    END IF;
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NEW;
END
$$;


CREATE FUNCTION public.mqlite_key_room(queue text, key text, at_least bigint) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_variable
DECLARE
    room BIGINT;
    leases BIGINT;
    has_rate BOOLEAN;
BEGIN
    SELECT CASE WHEN fair THEN least(at_least, 64) ELSE 64 END, max_in_flight_per_key,
           key_rate_count > 0
      INTO room, leases, has_rate
      FROM mqlite_queues WHERE name = queue;
    IF key NOT LIKE 'key:%' THEN
        RETURN room;
    END IF;
    IF has_rate THEN
        PERFORM FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
            AND m.state || '' = 'scheduled' AND m.turn < 0 AND m.turn = -m.visible_at LIMIT 1;
        room := CASE WHEN FOUND THEN 0 ELSE 1 END;
    END IF;
    IF leases > 0 THEN
        room := least(room, leases - (SELECT count(*) FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked AND m.state || '' = 'locked'));
    END IF;
    RETURN greatest(room, 0);
END
$$;


CREATE FUNCTION public.mqlite_line_join() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF current_schema() IS NULL THEN
        RETURN NULL;
    END IF;
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT id FROM mqlite_messages
                  WHERE queue = NEW.queue AND line BETWEEN NEW.line AND NEW.line AND blocked
                  ORDER BY line, id LIMIT 1)
       AND NOT EXISTS (SELECT FROM mqlite_messages WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_line_leave() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF current_setting('mqlite.unlocked', true) = OLD.id::text THEN
        RETURN NULL;
    END IF;
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT id FROM mqlite_messages
                  WHERE queue = OLD.queue AND line BETWEEN OLD.line AND OLD.line AND blocked
                  ORDER BY line, id LIMIT 1);
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_line_return() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = true
     WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled') AND state IN ('active', 'scheduled')
       AND id + 0 > (SELECT id FROM mqlite_messages
                  WHERE queue = NEW.queue AND line BETWEEN NEW.line AND NEW.line AND blocked
                  ORDER BY line, id LIMIT 1);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT id FROM mqlite_messages
                  WHERE queue = NEW.queue AND line BETWEEN NEW.line AND NEW.line AND blocked
                  ORDER BY line, id LIMIT 1)
       AND NOT EXISTS (SELECT FROM mqlite_messages WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_lines_in_use(ids bigint[]) RETURNS SETOF bigint
    LANGUAGE plpgsql
    SET lock_timeout TO '250ms'
    SET enable_seqscan TO 'off'
    AS $$
BEGIN
    PERFORM mqlite_lock_line(queue, line) FROM mqlite_messages
      WHERE id = ANY (ids) ORDER BY mqlite_bucket(queue, line);
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
    WITH lines AS MATERIALIZED (SELECT id, queue, line FROM mqlite_messages WHERE id = ANY (ids))
    SELECT id FROM lines
     WHERE NOT pg_try_advisory_xact_lock(1836149761, mqlite_bucket(queue, line));
END
$$;


CREATE FUNCTION public.mqlite_lock(kind integer, queue text, name text) RETURNS void
    LANGUAGE plpgsql
    AS $$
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
$$;


CREATE FUNCTION public.mqlite_lock_all(kind integer, queues text[], names text[]) RETURNS void
    LANGUAGE plpgsql STRICT
    AS $$
BEGIN
    PERFORM mqlite_lock(kind, queue, name)
       FROM (SELECT DISTINCT mqlite_bucket(queue, name), mqlite_lock_key(kind, queue, name),
                    queue, name
               FROM unnest(queues, names) AS given (queue, name)
              WHERE name IS NOT NULL
              ORDER BY 1, 2) AS ordered;
END
$$;


CREATE FUNCTION public.mqlite_lock_key(kind integer, queue text, name text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT hashtextextended(queue || '/' || name, kind)
$$;


CREATE FUNCTION public.mqlite_lock_line(queue text, line text) RETURNS void
    LANGUAGE sql
    AS $$
    SELECT CASE WHEN current_setting('mqlite.locks', true) <> ''
                THEN mqlite_lock(1836149761, queue, line)
                ELSE pg_advisory_xact_lock(1836149761, mqlite_bucket(queue, line)) END
$$;


CREATE FUNCTION public.mqlite_lock_queue(queue text) RETURNS void
    LANGUAGE plpgsql
    AS $$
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
$$;


CREATE FUNCTION public.mqlite_lock_row(key bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    VALUES (0, key::text, '', 'complete', 'lock', 0)
    ON CONFLICT (message, lock_token) DO UPDATE SET expires_at = 0 WHERE false;
END
$$;


CREATE FUNCTION public.mqlite_may_have_turn(queue text, now bigint) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS (SELECT m.id, m.priority, m.limit_key FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id)
        OR EXISTS (SELECT FROM mqlite_dedup AS d WHERE d.queue = queue AND d.key >= 'turn:' AND d.key < 'turn;')
        OR EXISTS (SELECT id FROM (SELECT m.id, m.turn FROM mqlite_messages AS m
                              WHERE m.queue = queue AND m.state = 'active' AND NOT m.blocked
                              ORDER BY m.priority DESC, m.id LIMIT 100) AS front
              WHERE turn IS NULL);
END
$$;


CREATE FUNCTION public.mqlite_next_turns(queue text, at_least bigint, batch bigint, wanted bigint, now bigint, OUT done bigint, OUT candidates text) RETURNS record
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_variable
BEGIN
    done := mqlite_admit(queue, at_least, batch);
    SELECT coalesce(json_agg(json_build_array(id, priority, limit_key, (
               SELECT count(*) FROM mqlite_messages AS m
             WHERE m.queue = queue AND coalesce('key:' || m.limit_key, 'group:' || m.line, '') = 'key:' || next.limit_key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
                  AND m.state || '' = 'locked'))), '[]')
      INTO candidates
      FROM (SELECT m.id, m.priority, m.limit_key FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id LIMIT wanted FOR NO KEY UPDATE SKIP LOCKED) AS next;
END
$$;


CREATE FUNCTION public.mqlite_note_key(queue text, noted text) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT name, 'turn:' || lpad(pg_current_xact_id()::text, 20, '0') || ':' || noted, noted, 0,
           253402300799999
      FROM mqlite_queues WHERE name = queue
    ON CONFLICT DO NOTHING;
END
$$;


CREATE FUNCTION public.mqlite_now() RETURNS bigint
    LANGUAGE sql
    AS $$
    SELECT coalesce(
        nullif(current_setting('mqlite.now', true), '')::bigint,
        floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$$;


CREATE FUNCTION public.mqlite_overflow_key(kind integer, queue text) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT kind::bigint * 1024 + mqlite_bucket(queue, '')
$$;


CREATE FUNCTION public.mqlite_steps_follow() RETURNS trigger
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
DECLARE
    own RECORD;
    last BIGINT;
    callers_path TEXT;
BEGIN
    IF NOT pg_table_is_visible(TG_RELID) THEN
        callers_path := current_setting('search_path');
        PERFORM set_config('search_path',
            concat_ws(', ', quote_ident(TG_TABLE_SCHEMA), nullif(callers_path, '')), true);
    END IF;
    IF TG_OP = 'DELETE' THEN
        UPDATE mqlite_steps SET state = 'failed', value = '{"reason": "Deleted"}', unseen = true
         WHERE child = OLD.id AND state = 'open';
        DELETE FROM mqlite_steps WHERE run = OLD.id;
    ELSIF NEW.state IN ('completed', 'dead_lettered') THEN
        UPDATE mqlite_steps
           SET state = CASE NEW.state WHEN 'completed' THEN 'done' ELSE 'failed' END,
               value = CASE NEW.state WHEN 'completed' THEN NEW.result
                       ELSE json_build_object('reason', NEW.dead_letter_reason,
                                              'class', NEW.error_class,
                                              'message', NEW.dead_letter_description) END,
               finished_at = NEW.finished_at, unseen = true
         WHERE child = NEW.id AND state = 'open';
        IF NEW.dead_letter_reason = 'Discarded' THEN
            UPDATE mqlite_steps SET unseen = true
             WHERE run = NEW.id AND position = 0 AND kind = 'gather' AND state = 'open';
        END IF;
    ELSE
        SELECT * INTO own FROM mqlite_steps WHERE child = NEW.id;
        PERFORM FROM mqlite_steps
          WHERE run = own.run AND name = own.name AND position = 0 AND state = 'open'
            FOR KEY SHARE;
        IF FOUND THEN
            UPDATE mqlite_steps SET state = 'open', value = NULL, finished_at = 0
             WHERE child = NEW.id;
        END IF;
        SELECT max(ordinal) INTO last FROM mqlite_steps WHERE run = NEW.id;
        UPDATE mqlite_steps SET state = 'open', redriven = true, finished_at = 0
         WHERE run = NEW.id AND ordinal = last AND kind = 'gather' AND state IN ('open', 'failed');
        DELETE FROM mqlite_steps
         WHERE run = NEW.id AND ordinal = last AND kind = 'step' AND state = 'failed';
    END IF;
    IF callers_path IS NOT NULL THEN
        PERFORM set_config('search_path', callers_path, true);
    END IF;
    RETURN NULL;
END
$$;


CREATE FUNCTION public.mqlite_steps_suspend(run_id bigint, token text, step text, due_at bigint, knows_cancel boolean, now bigint) RETURNS text
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    new_state TEXT := CASE due_at WHEN 0 THEN 'deferred' ELSE 'scheduled' END;
BEGIN
    PERFORM mqlite_lock_line(queue, line) FROM mqlite_messages
      WHERE id = run_id AND line IS NOT NULL;
    PERFORM FROM mqlite_messages WHERE id = run_id FOR NO KEY UPDATE;
    now := coalesce(nullif(now, 0), mqlite_now());
    IF due_at BETWEEN 1 AND now OR (
        SELECT CASE s.kind WHEN 'gather' THEN s.state = 'open' AND (SELECT c.position FROM mqlite_steps AS c
                 WHERE c.state = 'open' AND c.kind = 'child'
                   AND c.run + 0 = s.run AND c.name || '' = s.name
                 ORDER BY c.position DESC LIMIT 1) IS NULL
                           ELSE s.state <> 'open' END
               OR NOT knows_cancel
                  AND (SELECT c.state FROM mqlite_steps AS c
                        WHERE c.run = run_id AND c.name = ':cancel' AND c.position = 0) = 'open'
          FROM mqlite_steps AS s WHERE s.run = run_id AND s.name = step AND s.position = 0)
    THEN
        new_state := 'active';
    END IF;
    UPDATE mqlite_messages
       SET state = new_state, visible_at = CASE new_state WHEN 'scheduled' THEN due_at ELSE now END,
           expires_at = 0, delivery_count = 0, interruptions = 0, uncounted_retries = 0,
           errors = coalesce(errors, '[]'),
           lock_token = NULL, locked_by = NULL, locked_at = 0, locked_until = 0
     WHERE id = run_id AND lock_token = token
       AND (locked_until > now OR substr(lock_token, 1, 1) = 'w');
    RETURN CASE WHEN FOUND THEN new_state END;
END
$$;


CREATE FUNCTION public.mqlite_steps_wake(children bigint[], now bigint) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET jit TO 'off'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    run_id BIGINT;
BEGIN
    FOR run_id IN
        SELECT s.run
          FROM (SELECT DISTINCT run, name
                  FROM (SELECT run, name FROM mqlite_steps WHERE child = ANY (children) OFFSET 0)
                       AS given OFFSET 0) AS s
         WHERE (SELECT c.position FROM mqlite_steps AS c
                 WHERE c.state = 'open' AND c.kind = 'child'
                   AND c.run + 0 = s.run AND c.name || '' = s.name
                 ORDER BY c.position DESC LIMIT 1) IS NULL
           AND (SELECT t.state FROM mqlite_steps AS t
                 WHERE t.run = s.run AND t.name = s.name AND t.position = 0) = 'open'
    LOOP
        PERFORM FROM mqlite_messages
          WHERE id = run_id AND state || '' IN ('deferred', 'scheduled') AND delivery_count = 0
            AND (line IS NULL OR mqlite_try_lock(1836149761, queue, line))
            FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        UPDATE mqlite_messages
           SET state = 'active', visible_at = coalesce(nullif(now, 0), mqlite_now())
         WHERE id = run_id;
        UPDATE mqlite_steps SET unseen = false
         WHERE child = ANY (ARRAY(SELECT child FROM mqlite_steps
                                   WHERE child = ANY (children) AND run - run_id = 0
                                     FOR NO KEY UPDATE SKIP LOCKED));
    END LOOP;
    RETURN FOUND;
END
$$;


CREATE FUNCTION public.mqlite_try_lock(kind integer, queue text, name text) RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '1ms'
    AS $$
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
$$;


CREATE TABLE public.django_migrations (
    id integer NOT NULL,
    app character varying(255) NOT NULL,
    name character varying(255) NOT NULL,
    applied timestamp with time zone NOT NULL
);


ALTER TABLE public.django_migrations ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_migrations_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


CREATE TABLE public.mqlite_access_keys (
    name text NOT NULL COLLATE pg_catalog."C",
    digest text NOT NULL COLLATE pg_catalog."C",
    rights text DEFAULT '{}'::text NOT NULL COLLATE pg_catalog."C",
    created_at bigint NOT NULL,
    expires_at bigint DEFAULT 0 NOT NULL,
    last_used_at bigint DEFAULT 0 NOT NULL,
    revoked_at bigint DEFAULT 0 NOT NULL,
    CONSTRAINT mqlite_access_keys_created_at_check CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_access_keys_digest_check CHECK ((length(digest) = 64)),
    CONSTRAINT mqlite_access_keys_expires_at_check CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_access_keys_last_used_at_check CHECK (((last_used_at >= 0) AND (last_used_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_access_keys_revoked_at_check CHECK (((revoked_at >= 0) AND (revoked_at <= '253402300799999'::bigint)))
)
WITH (fillfactor='50');


CREATE TABLE public.mqlite_celery (
    kind text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    member text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    state text COLLATE pg_catalog."C",
    number bigint DEFAULT 0 NOT NULL,
    total bigint,
    expires_at bigint,
    value text COLLATE pg_catalog."C",
    body bytea
)
WITH (autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05');


CREATE TABLE public.mqlite_dedup (
    queue text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    data_sha256 text NOT NULL COLLATE pg_catalog."C",
    message bigint NOT NULL,
    expires_at bigint NOT NULL,
    CONSTRAINT mqlite_dedup_expires_at_check CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint)))
)
WITH (autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');


CREATE TABLE public.mqlite_messages (
    id bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    state text DEFAULT 'active'::text NOT NULL COLLATE pg_catalog."C",
    priority bigint DEFAULT 0 NOT NULL,
    line text COLLATE pg_catalog."C",
    blocked boolean DEFAULT false NOT NULL,
    visible_at bigint DEFAULT 0 NOT NULL,
    enqueued_at bigint NOT NULL,
    expires_at bigint DEFAULT 0 NOT NULL,
    locked_at bigint DEFAULT 0 NOT NULL,
    locked_until bigint DEFAULT 0 NOT NULL,
    lock_token text COLLATE pg_catalog."C",
    locked_by text COLLATE pg_catalog."C",
    delivery_count bigint DEFAULT 0 NOT NULL,
    max_delivery_count bigint DEFAULT 0 NOT NULL,
    message_id text COLLATE pg_catalog."C",
    unique_key text COLLATE pg_catalog."C",
    correlation_id text COLLATE pg_catalog."C",
    reply_to text COLLATE pg_catalog."C",
    group_id text COLLATE pg_catalog."C",
    subject text COLLATE pg_catalog."C",
    content_type text COLLATE pg_catalog."C",
    properties json,
    body bytea NOT NULL,
    errors jsonb,
    result json,
    finished_at bigint DEFAULT 0 NOT NULL,
    dead_letter_reason text COLLATE pg_catalog."C",
    dead_letter_description text COLLATE pg_catalog."C",
    interruptions bigint DEFAULT 0 NOT NULL,
    uncounted_retries bigint DEFAULT 0 NOT NULL,
    progress json,
    kept_until bigint DEFAULT 0 NOT NULL,
    error_class text GENERATED ALWAYS AS (NULLIF("substring"(((errors -> '-1'::integer) ->> 'class'::text), '[^.]*$'::text), ''::text)) STORED COLLATE pg_catalog."C",
    limit_key text COLLATE pg_catalog."C",
    turn bigint,
    debounce_until bigint DEFAULT 0 NOT NULL,
    CONSTRAINT mqlite_messages_check CHECK (((state = 'locked'::text) = (lock_token IS NOT NULL))),
    CONSTRAINT mqlite_messages_check1 CHECK (((NOT blocked) OR ((line IS NOT NULL) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text]))))),
    CONSTRAINT mqlite_messages_debounce_until_check CHECK (((debounce_until >= 0) AND (debounce_until <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_enqueued_at_check CHECK (((enqueued_at >= 0) AND (enqueued_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_expires_at_check CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_finished_at_check CHECK (((finished_at >= 0) AND (finished_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_kept_until_check CHECK (((kept_until >= 0) AND (kept_until <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_locked_at_check CHECK (((locked_at >= 0) AND (locked_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_locked_until_check CHECK (((locked_until >= 0) AND (locked_until <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_messages_max_delivery_count_check CHECK ((max_delivery_count >= 0)),
    CONSTRAINT mqlite_messages_state_check CHECK ((state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text, 'completed'::text, 'dead_lettered'::text]))),
    CONSTRAINT mqlite_messages_visible_at_check CHECK (((visible_at >= 0) AND (visible_at <= '253402300799999'::bigint)))
)
WITH (fillfactor='85', autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05', autovacuum_vacuum_cost_delay='0', toast.autovacuum_vacuum_scale_factor='0.01');


ALTER TABLE public.mqlite_messages ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.mqlite_messages_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


CREATE TABLE public.mqlite_meta (
    key text NOT NULL COLLATE pg_catalog."C",
    value text NOT NULL COLLATE pg_catalog."C",
    updated_at bigint NOT NULL,
    CONSTRAINT mqlite_meta_updated_at_check CHECK (((updated_at >= 0) AND (updated_at <= '253402300799999'::bigint)))
)
WITH (fillfactor='50', autovacuum_vacuum_threshold='100');


CREATE TABLE public.mqlite_queues (
    name text NOT NULL COLLATE pg_catalog."C",
    kind text DEFAULT 'queue'::text NOT NULL COLLATE pg_catalog."C",
    ordering_mode text DEFAULT 'standard'::text NOT NULL COLLATE pg_catalog."C",
    lock_duration_ms bigint DEFAULT 30000 NOT NULL,
    max_delivery_count bigint DEFAULT 10 NOT NULL,
    backoff_base_ms bigint DEFAULT 1000 NOT NULL,
    backoff_max_ms bigint DEFAULT 3600000 NOT NULL,
    default_ttl_ms bigint DEFAULT 0 NOT NULL,
    dead_letter_on_expire boolean DEFAULT true NOT NULL,
    dedup_window_ms bigint DEFAULT 0 NOT NULL,
    retain_completed_ms bigint DEFAULT 0 NOT NULL,
    dlq_max_age_ms bigint DEFAULT 0 NOT NULL,
    dlq_max_count bigint DEFAULT 0 NOT NULL,
    dlq_max_bytes bigint DEFAULT 0 NOT NULL,
    max_in_flight bigint DEFAULT 0 NOT NULL,
    rate_count bigint DEFAULT 0 NOT NULL,
    rate_period_ms bigint DEFAULT 0 NOT NULL,
    rate_tokens bigint DEFAULT 0 NOT NULL,
    rate_updated_at bigint DEFAULT 0 NOT NULL,
    paused boolean DEFAULT false NOT NULL,
    created_at bigint NOT NULL,
    updated_at bigint NOT NULL,
    max_in_flight_per_key bigint DEFAULT 0 NOT NULL,
    key_rate_count bigint DEFAULT 0 NOT NULL,
    key_rate_period_ms bigint DEFAULT 0 NOT NULL,
    fair boolean DEFAULT false NOT NULL,
    last_turn bigint DEFAULT 1 NOT NULL,
    CONSTRAINT mqlite_queues_backoff_base_ms_check CHECK ((backoff_base_ms >= 0)),
    CONSTRAINT mqlite_queues_backoff_max_ms_check CHECK ((backoff_max_ms >= 0)),
    CONSTRAINT mqlite_queues_check CHECK (((rate_count = 0) = (rate_period_ms = 0))),
    CONSTRAINT mqlite_queues_check1 CHECK ((((key_rate_period_ms >= 0) AND (key_rate_period_ms <= '31622400000'::bigint)) AND ((key_rate_count = 0) = (key_rate_period_ms = 0)))),
    CONSTRAINT mqlite_queues_created_at_check CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_queues_dedup_window_ms_check CHECK ((dedup_window_ms >= 0)),
    CONSTRAINT mqlite_queues_default_ttl_ms_check CHECK ((default_ttl_ms >= 0)),
    CONSTRAINT mqlite_queues_dlq_max_age_ms_check CHECK ((dlq_max_age_ms >= '-1'::integer)),
    CONSTRAINT mqlite_queues_dlq_max_bytes_check CHECK ((dlq_max_bytes >= '-1'::integer)),
    CONSTRAINT mqlite_queues_dlq_max_count_check CHECK ((dlq_max_count >= '-1'::integer)),
    CONSTRAINT mqlite_queues_key_rate_count_check CHECK (((key_rate_count >= 0) AND (key_rate_count <= 1000000))),
    CONSTRAINT mqlite_queues_kind_check CHECK ((kind = ANY (ARRAY['queue'::text, 'subscription'::text]))),
    CONSTRAINT mqlite_queues_last_turn_check CHECK ((last_turn > 0)),
    CONSTRAINT mqlite_queues_lock_duration_ms_check CHECK ((lock_duration_ms > 0)),
    CONSTRAINT mqlite_queues_max_delivery_count_check CHECK ((max_delivery_count > 0)),
    CONSTRAINT mqlite_queues_max_in_flight_check CHECK ((max_in_flight >= 0)),
    CONSTRAINT mqlite_queues_max_in_flight_per_key_check CHECK ((max_in_flight_per_key >= 0)),
    CONSTRAINT mqlite_queues_ordering_mode_check CHECK ((ordering_mode = ANY (ARRAY['standard'::text, 'group_fifo'::text, 'strict_fifo'::text]))),
    CONSTRAINT mqlite_queues_rate_count_check CHECK (((rate_count >= 0) AND (rate_count <= 1000000))),
    CONSTRAINT mqlite_queues_rate_period_ms_check CHECK (((rate_period_ms >= 0) AND (rate_period_ms <= '31622400000'::bigint))),
    CONSTRAINT mqlite_queues_rate_tokens_check CHECK ((rate_tokens >= 0)),
    CONSTRAINT mqlite_queues_rate_updated_at_check CHECK (((rate_updated_at >= 0) AND (rate_updated_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_queues_retain_completed_ms_check CHECK ((retain_completed_ms >= 0)),
    CONSTRAINT mqlite_queues_updated_at_check CHECK (((updated_at >= 0) AND (updated_at <= '253402300799999'::bigint)))
)
WITH (fillfactor='50', autovacuum_vacuum_threshold='100');


CREATE TABLE public.mqlite_receive_attempts (
    queue text NOT NULL COLLATE pg_catalog."C",
    attempt_id text NOT NULL COLLATE pg_catalog."C",
    leases text NOT NULL COLLATE pg_catalog."C",
    deleted text COLLATE pg_catalog."C",
    expires_at bigint NOT NULL,
    CONSTRAINT mqlite_receive_attempts_expires_at_check CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint)))
)
WITH (autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');


CREATE TABLE public.mqlite_settlement_receipts (
    message bigint NOT NULL,
    lock_token text NOT NULL COLLATE pg_catalog."C",
    queue text NOT NULL COLLATE pg_catalog."C",
    verb text NOT NULL COLLATE pg_catalog."C",
    arguments text NOT NULL COLLATE pg_catalog."C",
    expires_at bigint NOT NULL,
    CONSTRAINT mqlite_settlement_receipts_expires_at_check CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    CONSTRAINT mqlite_settlement_receipts_verb_check CHECK ((verb = ANY (ARRAY['complete'::text, 'abandon'::text, 'reject'::text, 'defer'::text])))
)
WITH (autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');


CREATE TABLE public.mqlite_steps (
    run bigint NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    "position" bigint DEFAULT 0 NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL COLLATE pg_catalog."C",
    ordinal bigint DEFAULT 0 NOT NULL,
    child bigint,
    unseen boolean DEFAULT false NOT NULL,
    redriven boolean DEFAULT false NOT NULL,
    started_at bigint NOT NULL,
    due bigint DEFAULT 0 NOT NULL,
    finished_at bigint DEFAULT 0 NOT NULL,
    value text COLLATE pg_catalog."C"
)
WITH (autovacuum_vacuum_threshold='1000', autovacuum_vacuum_scale_factor='0.01', autovacuum_analyze_threshold='1000', autovacuum_analyze_scale_factor='0.05');


CREATE TABLE public.mqlite_subscriptions (
    subscription text NOT NULL COLLATE pg_catalog."C",
    topic text NOT NULL COLLATE pg_catalog."C",
    filter text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    expression text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    created_at bigint NOT NULL,
    CONSTRAINT mqlite_subscriptions_created_at_check CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint)))
);


INSERT INTO public.django_migrations VALUES (1, 'django_mqlite', '0001_initial', '2027-01-08 03:38:21.702819-06');
INSERT INTO public.django_migrations VALUES (2, 'django_mqlite', '0002_format_2', '2027-01-08 03:38:21.705762-06');
INSERT INTO public.django_migrations VALUES (3, 'django_mqlite', '0003_exact_locks', '2027-01-08 03:38:21.726755-06');
INSERT INTO public.django_migrations VALUES (4, 'django_mqlite', '0004_task_permissions', '2027-01-08 03:38:21.729938-06');
INSERT INTO public.django_migrations VALUES (5, 'django_mqlite', '0005_one_round_trip', '2027-01-08 03:38:21.749065-06');
INSERT INTO public.django_migrations VALUES (6, 'django_mqlite', '0006_key_options', '2027-01-08 03:38:21.781434-06');
INSERT INTO public.django_migrations VALUES (7, 'django_mqlite', '0007_turns', '2027-01-08 03:38:21.815377-06');
INSERT INTO public.django_migrations VALUES (8, 'django_mqlite', '0008_search_path', '2027-01-08 03:38:21.824563-06');
INSERT INTO public.django_migrations VALUES (9, 'django_mqlite', '0009_hand_overs', '2027-01-08 03:38:21.841075-06');
INSERT INTO public.django_migrations VALUES (10, 'django_mqlite', '0010_replicated_ids', '2027-01-08 03:38:21.85354-06');
INSERT INTO public.django_migrations VALUES (11, 'django_mqlite', '0011_permissions', '2027-01-08 03:38:21.873708-06');
INSERT INTO public.django_migrations VALUES (12, 'mqlite_celery', '0001_initial', '2027-01-08 03:38:21.91526-06');
INSERT INTO public.django_migrations VALUES (13, 'mqlite_celery', '0002_search_path', '2027-01-08 03:38:21.935742-06');
INSERT INTO public.django_migrations VALUES (14, 'mqlite_celery', '0003_revoked_calls', '2027-01-08 03:38:21.952459-06');
INSERT INTO public.django_migrations VALUES (15, 'mqlite_workflows', '0001_initial', '2027-01-08 03:38:21.991162-06');
INSERT INTO public.django_migrations VALUES (16, 'mqlite_workflows', '0002_search_path', '2027-01-08 03:38:22.005472-06');
INSERT INTO public.django_migrations VALUES (17, 'mqlite_workflows', '0003_waiting_runs', '2027-01-08 03:38:22.017734-06');
INSERT INTO public.django_migrations VALUES (18, 'mqlite_workflows', '0004_hand_overs', '2027-01-08 03:38:22.029358-06');


INSERT INTO public.mqlite_access_keys VALUES ('partner', '14b3d4943db66016ad5ecc781e589fb511d5ad3045c3edaa34ee7223c0d066c5', '{"send": ["jobs"]}', 1767225600000, 0, 0, 0);


INSERT INTO public.mqlite_celery VALUES ('part', '4a0956a5-7401-4b67-acf4-7ce5b1dc0686', 'fcdc36fc-3193-45d8-bd6c-abc1f66518c1', 'SUCCESS', 0, NULL, NULL, '[2, []]', NULL);
INSERT INTO public.mqlite_celery VALUES ('chord', '4a0956a5-7401-4b67-acf4-7ce5b1dc0686', '', NULL, 1, 2, NULL, NULL, NULL);
INSERT INTO public.mqlite_celery VALUES ('node', 'f618f60be2b96889b5170d7d89686b24', '', NULL, 0, NULL, 1767311700000, '{"name": "celery@example", "process": {"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 12864, "started_at": 3447.22}, "started_at": 1767225300000, "queues": [], "pool": {}, "multiplier": 1, "commands": [], "tasks": {"celery.accumulate": {}, "celery.chord": {}, "celery.chunks": {}, "celery.chord_unlock": {}, "tests.releases.project.canvas.double": {}, "celery.group": {}, "celery.map": {}, "celery.backend_cleanup": {}, "tests.releases.project.canvas.collect": {}, "celery.chain": {}, "celery.starmap": {}}, "total": {}, "slots": [], "seen_at": 1767225300000}', NULL);
INSERT INTO public.mqlite_celery VALUES ('node', 'f41bb7898a743bbd09351847ea8dccc3', '', NULL, 0, NULL, 1767312000000, '{"name": "celery@example", "process": {"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 13271, "started_at": 3453.37}, "started_at": 1767225600000, "queues": [], "pool": {}, "multiplier": 1, "commands": [], "tasks": {"celery.accumulate": {}, "celery.chord": {}, "celery.chunks": {}, "celery.chord_unlock": {}, "tests.releases.project.canvas.double": {}, "celery.group": {}, "celery.map": {}, "celery.backend_cleanup": {}, "tests.releases.project.canvas.collect": {}, "celery.chain": {}, "celery.starmap": {}}, "total": {}, "slots": [], "seen_at": 1767225600000}', NULL);


INSERT INTO public.mqlite_dedup VALUES ('default', 'id:successful', '68bed993d1b3ce2f53fc5e1b057f6515d368e9a2f74bfd87d4ad48c68492bce7', 1, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('default', 'id:failed', '0d142c676b097810e18a7e1fb28bdc2a229e568af75344ab70bcdbd866972eb8', 2, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('default', 'id:refused', '7e6f227d7068fc27ebebcbda04ddd7673a340cdc498fa7e064ba577ff9b90dcb', 3, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('default', 'id:unknown', 'b3aa01e686ad52f9e83e20e65e3b134156949bbec6797f39e4ece709da2f5566', 4, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('once', 'data:2aa9ad9ed8ae463d34e68e9da8bcc33a0112cf9d05de503952ee2aa1d4981d0e', '2aa9ad9ed8ae463d34e68e9da8bcc33a0112cf9d05de503952ee2aa1d4981d0e', 5, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('once', 'id:order-2', 'f0930e264f6533533be9d0f6e6dd042bf48b187ddc4780ce9eb00edf5fd04517', 6, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('default', 'id:ready', '47fbeaddae6a58e6db3d4f6c576407256cb241ac65c7764a254addf748814d02', 7, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('once', 'data:5e889b2333042e376a1a26e99ff5d10e22aeb15139034c2202e1d49e33366f99', '5e889b2333042e376a1a26e99ff5d10e22aeb15139034c2202e1d49e33366f99', 29, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('customers', 'debounce:c2d0795612c00ec8277875b53e7cc06d', '', 37, 1769817600000);
INSERT INTO public.mqlite_dedup VALUES ('flows', 'id:waiting', '6ff1b59943973765e65a2c5f525e42964cfd4acc20a0635caf6ceb4e5104335c', 38, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('flows', 'id:sleeping', '8c948b1348aced698bbd19a95d06f32844f0c27b39e4a81e85c8ad4fc6d83de6', 39, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('flows', 'id:batch', '1ec9b16d8529bda195bb4c8f99c20009ae40ca01ad9a30564b84fd5f8d0f23c5', 40, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('flows', 'id:019b76da-a800-7a75-a334-94f8c08f5c0c', '6c3cf0a761d27ffd28f3754e3481e8430a647a9a304ec63cc4d457e9f732b24a', 41, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('flows', 'id:019b76da-a800-78ea-bf4c-b484868d8668', '47fbeaddae6a58e6db3d4f6c576407256cb241ac65c7764a254addf748814d02', 42, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('later', 'id:restarted', '765654e713990374858424b337416e00b49a4d83c0b90b65d4797833ead6e18c', 47, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('later', 'data:3d625a4d72d03c54295092c4edb52af4b8e6ada340410e2c2e127f38d560b3c2', '3d625a4d72d03c54295092c4edb52af4b8e6ada340410e2c2e127f38d560b3c2', 48, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('later', 'data:5a9e2cd0005e569abfeb1bb38211999be010c3c8824317c16e2dd679bd624259', '5a9e2cd0005e569abfeb1bb38211999be010c3c8824317c16e2dd679bd624259', 49, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('later', 'id:old name', 'fd2055ec2ad1035d1779a05218cf1e106ff7c093b7dd06d8937886c85ab03797', 50, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('later', 'id:new name', 'a336ca48089eba0254f4615e8e4ec07a5956b994f7a52a798d5fd55608ba32f2', 51, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('reports', 'data:0a60ace44f0690ab4f551a24f7203cbbdee2101583f003fbe3c7281a26f5fd86', '0a60ace44f0690ab4f551a24f7203cbbdee2101583f003fbe3c7281a26f5fd86', 52, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('reports', 'id:unique', '0661502579b105126fbe4ebc705fdb625587ef8b82ec3752a6ab205c807dd5f4', 53, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('reports', 'id:no timeout', '66dbbbaf16603bdf75bb908b9339f3fcf10f4f34edf14be1b6b9b78a70a535bf', 54, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('pages', 'id:reading', '15682a7dda2a36a7dc2593d7caf4d24fcf9a6e57fe616cb4280e298bcb295546', 55, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('pages', 'id:019b76da-a800-72d8-a58c-03cc891851c4', '6c3cf0a761d27ffd28f3754e3481e8430a647a9a304ec63cc4d457e9f732b24a', 56, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('pages', 'id:019b76da-a800-73f8-a95b-b33ae6e89232', '47fbeaddae6a58e6db3d4f6c576407256cb241ac65c7764a254addf748814d02', 57, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('accounts', 'id:ask_again', 'd04088fb306bb573d929cbbcf6b49959662158fc1e11be0350d2f75e4535c863', 59, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('accounts', 'id:read_missing_result', 'ede51c3e3acb7056325907774f8c27cb9e5074e771c2ec32befd2fe22edb6558', 60, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('accounts', 'id:use_invalid_priority', 'a144b465f592a1db06259031a1ea2f084040c16d59e5280e14b8272c77584a40', 61, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('accounts', 'id:close', '30620a35b98b5f54c67acd71e274c620b2b435eff510c57c5c679c22d9bd6794', 62, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('accounts', 'id:own key', '24ed00fb6d099c7b0c97b3d9d6c049df3ec60217449d1aa36abbb5a6b3712926', 63, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('parcels', 'id:in doubt', 'da85500071a356e94e3a18c18fd18e17be2c64d519d0d214a1a59657eac2a687', 67, 1767228900000);
INSERT INTO public.mqlite_dedup VALUES ('parcels', 'id:discarded', 'f60d9fc5fb2cd4d5f09dcc5e102ef3a4e41c9ea6fe54355b88539717878b33cb', 72, 1767229200000);
INSERT INTO public.mqlite_dedup VALUES ('parcels', 'id:follower', '6f5e7313701cf2056c7d32e8ad1945dbf4cc7af4f7694515427536adca2e8d01', 73, 1767229200000);


INSERT INTO public.mqlite_messages VALUES (1, 'default', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:9175', 1, 0, 'successful', NULL, NULL, NULL, NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"default","options":"{\"message_id\": \"successful\"}"}', '\x7b2261726773223a5b315d2c226b7761726773223a7b227365636f6e64223a327d7d', NULL, '{"sum":3}', 1767225600000, NULL, NULL, 0, 0, NULL, 1767830400000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (2, 'default', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 1, 'failed', NULL, NULL, NULL, NULL, 'tests.releases.project.tasks.fail', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"default","options":"{\"max_attempts\": 1, \"message_id\": \"failed\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "builtins.ValueError", "worker": "example:12323:9175", "message": "Café “closed”", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"tests/releases/project/tasks.py\", line 13, in fail\n    raise ValueError(\"Café “closed”\")\nValueError: Café “closed”\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'MaxDeliveryCountExceeded', 'Café “closed”', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (3, 'default', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, 'refused', NULL, NULL, NULL, NULL, 'tests.releases.project.tasks.return_an_object', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"default","options":"{\"message_id\": \"refused\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_mqlite.task_backend.compat.ReturnValueRefused", "worker": "example:12323:9175", "message": "ReturnValueRefused: TypeError: the return value is <object object at 0x7f1bffac7550>. Unsupported type: JSON would change or reject <class ''object''>", "delivery": 1, "failed_at": 1767225600000, "traceback": "TypeError: the return value is <object object at 0x7f1bffac7550>. Unsupported type: JSON would change or reject <class ''object''>\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.task_backend.compat.ReturnValueRefused: ReturnValueRefused: TypeError: the return value is <object object at 0x7f1bffac7550>. Unsupported type: JSON would change or reject <class ''object''>\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'ReturnValueRefused', 'TypeError: the return value is <object object at 0x7f1bffac7550>. Unsupported type: JSON would change or reject <class ''object''>', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (18, 'groups', 'locked', 0, 'a', false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, '96d30ef5ea612db941c90f6d241b29a70000000000000012', 'by hand', 1, 0, NULL, NULL, 'locked head', NULL, 'a', NULL, 'text/plain; charset=utf-8', NULL, '\x6c6f636b65642068656164', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (17, 'groups', 'active', 0, 'a', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'redriven', NULL, 'a', NULL, 'text/plain; charset=utf-8', NULL, '\x726564726976656e', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (19, 'groups', 'active', 0, 'a', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, 'a', NULL, 'text/plain; charset=utf-8', NULL, '\x61', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (20, 'groups', 'active', 0, 'b', false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, 'b', NULL, 'text/plain; charset=utf-8', NULL, '\x62', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (21, 'groups', 'active', 0, 'a', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, 'a', NULL, 'text/plain; charset=utf-8', NULL, '\x61', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (22, 'groups', 'active', 0, 'b', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, 'b', NULL, 'text/plain; charset=utf-8', NULL, '\x62', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (23, 'strict', 'active', 0, '', false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'application/json', NULL, '\x30', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (4, 'default', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 1, 'unknown', NULL, NULL, NULL, NULL, 'removed.task', 'application/vnd.django-mqlite.task+json', NULL, '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_mqlite.task_backend.compat.UnknownTask", "worker": "example:12323:9175", "message": "There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"django/utils/module_loading.py\", line 30, in import_string\n    return cached_import(module_path, class_name)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django/utils/module_loading.py\", line 15, in cached_import\n    module = import_module(module_path)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"importlib/__init__.py\", line 126, in import_module\n    return _bootstrap._gcd_import(name[level:], package, level)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<frozen importlib._bootstrap>\", line 1204, in _gcd_import\n  File \"<frozen importlib._bootstrap>\", line 1176, in _find_and_load\n  File \"<frozen importlib._bootstrap>\", line 1140, in _find_and_load_unlocked\nModuleNotFoundError: No module named ''removed''\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.task_backend.compat.UnknownTask: There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'MaxDeliveryCountExceeded', 'There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''', 0, 99, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (7, 'default', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 3, 'ready', NULL, NULL, NULL, NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"default","options":"{\"max_attempts\": 3, \"backoff\": 5.0, \"message_id\": \"ready\"}"}', '\x7b2261726773223a5b332c345d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (8, 'jobs', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'by hand', 1, 0, NULL, NULL, 'completed', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x636f6d706c65746564', NULL, NULL, 1767225600000, NULL, NULL, 0, 0, NULL, 1767229200000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (9, 'jobs', 'scheduled', 0, NULL, false, 1767225660000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, 'abandoned', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6162616e646f6e6564', '[{"class": "builtins.OSError", "worker": "by hand", "message": "no route", "delivery": 1, "failed_at": 1767225600000, "traceback": "OSError: no route\n", "started_at": 1767225600000}]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (10, 'jobs', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, 'rejected', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x72656a6563746564', NULL, NULL, 1767225600000, 'Broken', 'on purpose', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (11, 'jobs', 'deferred', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, 'deferred', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6465666572726564', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (12, 'jobs', 'locked', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, 'd4de3ce5b20b40d317e508157c49dba7000000000000000c', 'by hand', 1, 0, NULL, NULL, 'locked', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6c6f636b6564', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (13, 'jobs', 'scheduled', 0, NULL, false, 1767226200000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'scheduled', NULL, NULL, NULL, 'application/json', NULL, '\x6e756c6c', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (14, 'jobs', 'active', 0, NULL, false, 1767225600000, 1767225600000, 1767226200000, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'expiring', NULL, NULL, NULL, 'application/json', NULL, '\x6e756c6c', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (15, 'jobs', 'active', -5, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'bytes', NULL, NULL, NULL, 'image/png', NULL, '\x00ff', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (16, 'jobs', 'active', 5, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 3, 'm-1', NULL, 'every option', 'replies', NULL, 'order.paid', 'application/json', '{"tenant":"é"}', '\x7b2274657874223a226974277320e2809c71756f746564e2809d3b5c6e2d2d203130302573205c5c20e29c93227d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (24, 'strict', 'active', 0, '', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'application/json', NULL, '\x31', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (25, 'strict', 'active', 0, '', true, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'application/json', NULL, '\x32', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (26, 'paused', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'application/json', NULL, '\x6e756c6c', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (27, 'everything', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, '2ca26a0a4b0ff29ca101aacffd1ce192', NULL, NULL, NULL, NULL, 'order.paid', 'application/json', NULL, '\x31', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (28, 'paid', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, '2ca26a0a4b0ff29ca101aacffd1ce192', NULL, NULL, NULL, NULL, 'order.paid', 'application/json', NULL, '\x31', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (29, 'once', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'waiting', NULL, NULL, NULL, 'application/json', NULL, '\x7b226f72646572223a337d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (30, 'limited', 'locked', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, 'f992fd149981bb3829b96c728b74664b000000000000001e', 'by hand', 1, 0, NULL, 'report', 'progress', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x70726f6772657373', NULL, NULL, 0, NULL, NULL, 0, 0, '{"fraction": 0.5, "text": "half", "updated_at": 1767225600000}', 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (32, 'customers', 'locked', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, '68cd3f997d77a5ebba202501cd62fcdd0000000000000020', 'by hand', 1, 0, NULL, NULL, 'slot', NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x736c6f74', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, 'a', 0, 0);
INSERT INTO public.mqlite_messages VALUES (33, 'customers', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6131', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, 'a', 0, 0);
INSERT INTO public.mqlite_messages VALUES (34, 'customers', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6132', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, 'a', 0, 0);
INSERT INTO public.mqlite_messages VALUES (35, 'customers', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6231', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, 'b', 2, 0);
INSERT INTO public.mqlite_messages VALUES (36, 'customers', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6232', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, 'b', 0, 0);
INSERT INTO public.mqlite_messages VALUES (37, 'customers', 'scheduled', 0, 'debounce:c2d0795612c00ec8277875b53e7cc06d', false, 1767225660000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, 'index', NULL, NULL, NULL, NULL, 'text/plain; charset=utf-8', NULL, '\x6465626f756e636564', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, 0, 1767226200000);
INSERT INTO public.mqlite_messages VALUES (42, 'flows', 'scheduled', 0, NULL, false, 1767229200000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, '019b76da-a800-78ea-bf4c-b484868d8668', NULL, NULL, 'workflow:40', NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","run_after":"2026-01-01T01:00:00+00:00","mqlite.workflow":"child"}', '\x7b2261726773223a5b332c345d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (40, 'flows', 'deferred', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'batch', NULL, NULL, NULL, NULL, 'tests.releases.project.flows.report', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"flows","options":"{\"message_id\": \"batch\"}","mqlite.workflow":"batch"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (38, 'flows', 'deferred', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'waiting', NULL, NULL, NULL, NULL, 'tests.releases.project.flows.order', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"flows","options":"{\"message_id\": \"waiting\"}"}', '\x7b2261726773223a5b2277616974696e67222c2277616974225d2c226b7761726773223a7b7d7d', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (41, 'flows', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:35ed', 1, 0, '019b76da-a800-7a75-a334-94f8c08f5c0c', NULL, NULL, 'workflow:40', NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"child"}', '\x7b2261726773223a5b312c325d2c226b7761726773223a7b7d7d', NULL, '{"sum":3}', 1767225600000, NULL, NULL, 0, 0, NULL, 1767830400000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (39, 'flows', 'scheduled', 0, NULL, false, 1767229200000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'sleeping', NULL, NULL, NULL, NULL, 'tests.releases.project.flows.order', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"flows","options":"{\"message_id\": \"sleeping\"}"}', '\x7b2261726773223a5b22736c656570696e67222c22736c656570225d2c226b7761726773223a7b7d7d', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (44, 'celery', 'scheduled', 0, NULL, false, 1767229199999, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, '75cb2aed-a2a8-407c-9f04-638666b8df9a', NULL, NULL, 'tests.releases.project.canvas.double', 'application/vnd.django-mqlite.celery+json', NULL, '\x7b2261726773223a5b325d2c226b7761726773223a7b7d2c22656d626564223a7b2263616c6c6261636b73223a6e756c6c2c226572726261636b73223a6e756c6c2c22636861696e223a6e756c6c2c2263686f7264223a7b227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e636f6c6c656374222c2261726773223a5b5d2c226b7761726773223a7b7d2c226f7074696f6e73223a7b227461736b5f6964223a2239326131333764652d633534622d343963652d386264382d646634643632383764643239222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2267726f75705f6964223a2234613039353661352d373430312d346236372d616366342d376365356231646330363836227d2c227375627461736b5f74797065223a6e756c6c2c22696d6d757461626c65223a66616c73657d7d2c22636f6e74656e745f74797065223a226170706c69636174696f6e2f6a736f6e222c2268656164657273223a7b226c616e67223a227079222c227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c226964223a2237356362326165642d613261382d343037632d396630342d363338363636623864663961222c22736861646f77223a6e756c6c2c22657461223a22323032372d30312d30385431303a33383a32362e3738353339322b30303a3030222c2265787069726573223a6e756c6c2c2267726f7570223a2234613039353661352d373430312d346236372d616366342d376365356231646330363836222c2267726f75705f696e646578223a312c2272657472696573223a302c2274696d656c696d6974223a5b6e756c6c2c6e756c6c5d2c22726f6f745f6964223a2237356362326165642d613261382d343037632d396630342d363338363636623864663961222c22706172656e745f6964223a6e756c6c2c226172677372657072223a2228322c29222c226b776172677372657072223a227b7d222c226f726967696e223a2267656e313233323340766d222c2269676e6f72655f726573756c74223a66616c73652c227265706c616365645f7461736b5f6e657374696e67223a302c227374616d7065645f68656164657273223a6e756c6c2c227374616d7073223a7b7d7d2c2270726f70657274696573223a7b22636f7272656c6174696f6e5f6964223a2237356362326165642d613261382d343037632d396630342d363338363636623864663961222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2264656c69766572795f6d6f6465223a322c227072696f72697479223a307d2c22617070223a2270726f6a656374227d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (43, 'celery', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:35ed', 1, 0, NULL, NULL, 'fcdc36fc-3193-45d8-bd6c-abc1f66518c1', NULL, NULL, 'tests.releases.project.canvas.double', 'application/vnd.django-mqlite.celery+json', NULL, '\x7b2261726773223a5b315d2c226b7761726773223a7b7d2c22656d626564223a7b2263616c6c6261636b73223a6e756c6c2c226572726261636b73223a6e756c6c2c22636861696e223a6e756c6c2c2263686f7264223a7b227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e636f6c6c656374222c2261726773223a5b5d2c226b7761726773223a7b7d2c226f7074696f6e73223a7b227461736b5f6964223a2239326131333764652d633534622d343963652d386264382d646634643632383764643239222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2267726f75705f6964223a2234613039353661352d373430312d346236372d616366342d376365356231646330363836227d2c227375627461736b5f74797065223a6e756c6c2c22696d6d757461626c65223a66616c73657d7d2c22636f6e74656e745f74797065223a226170706c69636174696f6e2f6a736f6e222c2268656164657273223a7b226c616e67223a227079222c227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c226964223a2266636463333666632d333139332d343564382d626436632d616263316636363531386331222c22736861646f77223a6e756c6c2c22657461223a6e756c6c2c2265787069726573223a6e756c6c2c2267726f7570223a2234613039353661352d373430312d346236372d616366342d376365356231646330363836222c2267726f75705f696e646578223a302c2272657472696573223a302c2274696d656c696d6974223a5b6e756c6c2c6e756c6c5d2c22726f6f745f6964223a2266636463333666632d333139332d343564382d626436632d616263316636363531386331222c22706172656e745f6964223a6e756c6c2c226172677372657072223a2228312c29222c226b776172677372657072223a227b7d222c226f726967696e223a2267656e313233323340766d222c2269676e6f72655f726573756c74223a66616c73652c227265706c616365645f7461736b5f6e657374696e67223a302c227374616d7065645f68656164657273223a6e756c6c2c227374616d7073223a7b7d7d2c2270726f70657274696573223a7b22636f7272656c6174696f6e5f6964223a2266636463333666632d333139332d343564382d626436632d616263316636363531386331222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2264656c69766572795f6d6f6465223a322c227072696f72697479223a307d2c22617070223a2270726f6a656374227d', NULL, '{"status": "SUCCESS", "result": 2, "traceback": null, "children": [], "date_done": "2027-01-08T09:38:27.250690+00:00", "group_id": "4a0956a5-7401-4b67-acf4-7ce5b1dc0686", "task_id": "fcdc36fc-3193-45d8-bd6c-abc1f66518c1"}', 1767225600000, NULL, NULL, 0, 0, NULL, 1767312000000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (45, 'mqlite-mail', 'scheduled', -1, NULL, false, 1767225660000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, '179940110735.12323.13842420175118322123@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131303733352e31323332332e3133383432343230313735313138333232313233406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3237202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22657665406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a2022416761696e222c2022626f6479223a20225365636f6e6420617474656d7074222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22657665406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d7d7d', '[{"class": "builtins.ConnectionRefusedError", "worker": null, "message": "no server", "delivery": 1, "failed_at": 1767225600000, "traceback": "ConnectionRefusedError: no server\n", "started_at": 1767225600000}]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (57, 'pages', 'scheduled', 0, NULL, false, 1767229200000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, '019b76da-a800-73f8-a95b-b33ae6e89232', NULL, NULL, 'workflow:55', NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","run_after":"2026-01-01T01:00:00+00:00","mqlite.workflow":"child"}', '\x7b2261726773223a5b332c345d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (56, 'pages', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:179b', 1, 0, '019b76da-a800-72d8-a58c-03cc891851c4', NULL, NULL, 'workflow:55', NULL, 'tests.releases.project.tasks.add', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"child"}', '\x7b2261726773223a5b312c325d2c226b7761726773223a7b7d7d', NULL, '{"sum":3}', 1767225600000, NULL, NULL, 0, 0, NULL, 1767830400000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (62, 'accounts', 'scheduled', 0, NULL, false, 1767229200000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'close', NULL, NULL, NULL, NULL, 'tests.releases.project.accounts.close', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"accounts","options":"{\"message_id\": \"close\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (46, 'mqlite-mail', 'active', -1, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, '179940110736.12323.2680765202474624604@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131303733362e31323332332e32363830373635323032343734363234363034406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3237202d30303030222c202266726f6d223a202253686f70203c73686f70406578616d706c652e636f6d3e222c2022726563697069656e7473223a205b22616e6e406578616d706c652e636f6d222c2022626f62406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a2022496e766f696365205c75323031635c75303065395c7532303164222c2022626f6479223a2022506c61696e205c7532373133222c202266726f6d5f656d61696c223a202253686f70203c73686f70406578616d706c652e636f6d3e222c2022746f223a205b226c697374222c205b22616e6e406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b22626f62406578616d706c652e636f6d225d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5b227475706c65222c205b22582d4f72646572222c202237225d5d5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5b227475706c65222c205b22696e766f6963652e706466222c205b226279746573222c20224a5642455267442f225d2c20226170706c69636174696f6e2f706466225d5d5d5d2c2022616c7465726e617469766573223a205b226c697374222c205b5b227475706c65222c205b223c703e48544d4c205c75323731333c2f703e222c2022746578742f68746d6c225d5d5d5d7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (47, 'later', 'deferred', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'restarted', NULL, NULL, NULL, NULL, 'tests.releases.project.flows.bill', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"later","options":"{\"message_id\": \"restarted\"}"}', '\x7b2261726773223a5b322c5b5b224a616e75617279222c747275655d5d5d2c226b7761726773223a7b7d7d', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (48, 'later', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:fe4d', 1, 0, NULL, NULL, '72509815-7ae0-45d5-9212-d3ea927def98', NULL, NULL, 'tests.releases.project.canvas.double', 'application/vnd.django-mqlite.celery+json', NULL, '\x7b2261726773223a5b31305d2c226b7761726773223a7b7d2c22656d626564223a7b2263616c6c6261636b73223a6e756c6c2c226572726261636b73223a6e756c6c2c22636861696e223a5b7b227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c2261726773223a5b5d2c226b7761726773223a7b7d2c226f7074696f6e73223a7b227175657565223a226c61746572222c227461736b5f6964223a2232323064383033362d313734362d343866372d386463312d373737396132346431353462222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966227d2c227375627461736b5f74797065223a6e756c6c2c22696d6d757461626c65223a66616c73657d2c7b227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c2261726773223a5b5d2c226b7761726773223a7b7d2c226f7074696f6e73223a7b227175657565223a226c61746572222c22636f756e74646f776e223a333630302c227461736b5f6964223a2261303630393939322d373739332d343333632d613733652d306439613263643538666437222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966227d2c227375627461736b5f74797065223a6e756c6c2c22696d6d757461626c65223a66616c73657d5d2c2263686f7264223a6e756c6c7d2c22636f6e74656e745f74797065223a226170706c69636174696f6e2f6a736f6e222c2268656164657273223a7b226c616e67223a227079222c227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c226964223a2237323530393831352d376165302d343564352d393231322d643365613932376465663938222c22736861646f77223a6e756c6c2c22657461223a6e756c6c2c2265787069726573223a6e756c6c2c2267726f7570223a6e756c6c2c2267726f75705f696e646578223a6e756c6c2c2272657472696573223a302c2274696d656c696d6974223a5b6e756c6c2c6e756c6c5d2c22726f6f745f6964223a2237323530393831352d376165302d343564352d393231322d643365613932376465663938222c22706172656e745f6964223a6e756c6c2c226172677372657072223a222831302c29222c226b776172677372657072223a227b7d222c226f726967696e223a2267656e313233323340766d222c2269676e6f72655f726573756c74223a66616c73652c227265706c616365645f7461736b5f6e657374696e67223a302c227374616d7065645f68656164657273223a6e756c6c2c227374616d7073223a7b7d7d2c2270726f70657274696573223a7b22636f7272656c6174696f6e5f6964223a2237323530393831352d376165302d343564352d393231322d643365613932376465663938222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2264656c69766572795f6d6f6465223a322c227072696f72697479223a6e756c6c7d2c22617070223a2270726f6a656374227d', NULL, '{"status": "SUCCESS", "result": 20, "traceback": null, "children": [[["a0609992-7793-433c-a73e-0d9a2cd58fd7", null], null]], "date_done": "2027-01-08T09:38:27.800196+00:00", "task_id": "72509815-7ae0-45d5-9212-d3ea927def98"}', 1767225600000, NULL, NULL, 0, 0, NULL, 1767312000000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (49, 'later', 'scheduled', 0, NULL, false, 1767229199993, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'a0609992-7793-433c-a73e-0d9a2cd58fd7', 'celery:next', NULL, 'tests.releases.project.canvas.double', 'application/vnd.django-mqlite.celery+json', NULL, '\x7b2261726773223a5b32305d2c226b7761726773223a7b7d2c22656d626564223a7b2263616c6c6261636b73223a6e756c6c2c226572726261636b73223a6e756c6c2c22636861696e223a5b7b227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c2261726773223a5b5d2c226b7761726773223a7b7d2c226f7074696f6e73223a7b227175657565223a226c61746572222c227461736b5f6964223a2232323064383033362d313734362d343866372d386463312d373737396132346431353462222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966227d2c227375627461736b5f74797065223a6e756c6c2c22696d6d757461626c65223a66616c73657d5d2c2263686f7264223a6e756c6c7d2c22636f6e74656e745f74797065223a226170706c69636174696f6e2f6a736f6e222c2268656164657273223a7b226c616e67223a227079222c227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c226964223a2261303630393939322d373739332d343333632d613733652d306439613263643538666437222c22736861646f77223a6e756c6c2c22657461223a22323032372d30312d30385431303a33383a32372e3739313632322b30303a3030222c2265787069726573223a6e756c6c2c2267726f7570223a6e756c6c2c2267726f75705f696e646578223a6e756c6c2c2272657472696573223a302c2274696d656c696d6974223a5b6e756c6c2c6e756c6c5d2c22726f6f745f6964223a2237323530393831352d376165302d343564352d393231322d643365613932376465663938222c22706172656e745f6964223a2237323530393831352d376165302d343564352d393231322d643365613932376465663938222c226172677372657072223a222832302c29222c226b776172677372657072223a227b7d222c226f726967696e223a2267656e313233323340766d222c2269676e6f72655f726573756c74223a66616c73652c227265706c616365645f7461736b5f6e657374696e67223a302c227374616d7065645f68656164657273223a6e756c6c2c227374616d7073223a7b7d7d2c2270726f70657274696573223a7b22636f7272656c6174696f6e5f6964223a2261303630393939322d373739332d343333632d613733652d306439613263643538666437222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2264656c69766572795f6d6f6465223a322c227072696f72697479223a6e756c6c7d2c22617070223a2270726f6a656374227d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (50, 'later', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'old name', 'before_rename.greet:cbe347ed6de65f6635b2f69c51f26ba169dd6ec85e5b6b31a87d551f468c2a9c', NULL, NULL, NULL, 'before_rename.greet', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"later","options":"{\"message_id\": \"old name\"}"}', '\x7b2261726773223a5b22416e6e225d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (51, 'later', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'new name', 'before_rename.greet:fe61312c3bafaee84b2f9f75cdd9eb7df6ceecd385f0182dcb9052e8c9c181f0', NULL, NULL, NULL, 'tests.releases.project.renamed.welcome', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"later","options":"{\"message_id\": \"new name\"}"}', '\x7b2261726773223a5b22426f62225d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (52, 'reports', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, 'b8ee18c5-5507-411c-b33c-5465118d7275', NULL, NULL, 'tests.releases.project.canvas.double', 'application/vnd.django-mqlite.celery+json', NULL, '\x7b2261726773223a6e756c6c2c226b7761726773223a6e756c6c2c22656d626564223a7b7d2c22636f6e74656e745f74797065223a226170706c69636174696f6e2f6a736f6e222c226f7061717565223a7b22636f6e74656e745f74797065223a226170706c69636174696f6e2f782d707974686f6e2d73657269616c697a65222c22636f6e74656e745f656e636f64696e67223a2262696e617279222c2264617461223a22674153565051414141414141414142646c45734253774b476c4746396c4832554b49774a5932467362474a685932747a6c45364d43475679636d4a685932747a6c45364d42574e6f59576c756c45364d42574e6f62334a6b6c45353168355175227d2c226f75746c696e65223a7b7d2c2268656164657273223a7b226c616e67223a227079222c227461736b223a2274657374732e72656c65617365732e70726f6a6563742e63616e7661732e646f75626c65222c226964223a2262386565313863352d353530372d343131632d623333632d353436353131386437323735222c22736861646f77223a6e756c6c2c22657461223a6e756c6c2c2265787069726573223a6e756c6c2c2267726f7570223a6e756c6c2c2267726f75705f696e646578223a6e756c6c2c2272657472696573223a302c2274696d656c696d6974223a5b6e756c6c2c6e756c6c5d2c22726f6f745f6964223a2262386565313863352d353530372d343131632d623333632d353436353131386437323735222c22706172656e745f6964223a6e756c6c2c226172677372657072223a225b28312c2032295d222c226b776172677372657072223a227b7d222c226f726967696e223a2267656e313233323340766d222c2269676e6f72655f726573756c74223a66616c73652c227265706c616365645f7461736b5f6e657374696e67223a302c227374616d7065645f68656164657273223a6e756c6c2c227374616d7073223a7b7d7d2c2270726f70657274696573223a7b22636f7272656c6174696f6e5f6964223a2262386565313863352d353530372d343131632d623333632d353436353131386437323735222c227265706c795f746f223a2239366330343439632d333132652d333964312d613534372d633335323430376137643966222c2264656c69766572795f6d6f6465223a322c227072696f72697479223a6e756c6c7d2c22617070223a2270726f6a656374227d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (53, 'reports', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'unique', 'tests.releases.project.reports.summarize:7d4eb6616cb093e62bb90c5c81711751db7ab23ac5d8446b7b18837d452feedc', NULL, NULL, NULL, 'tests.releases.project.reports.summarize', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"reports","options":"{\"message_id\": \"unique\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b226d6f6e7468223a224d6179227d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (54, 'reports', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'no timeout', 'tests.releases.project.reports.summarize:a615de5e45ca747881ffa2624629bda9bdafc94d9757df3cc6e6621bf8d20445', NULL, NULL, NULL, 'tests.releases.project.reports.summarize', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"reports","options":"{\"message_id\": \"no timeout\", \"timeout\": false}"}', '\x7b2261726773223a5b224a756c79225d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (55, 'pages', 'deferred', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'reading', NULL, NULL, NULL, NULL, 'tests.releases.project.flows.read', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"pages","options":"{\"message_id\": \"reading\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (59, 'accounts', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 1, 'ask_again', NULL, NULL, NULL, NULL, 'tests.releases.project.accounts.ask_again', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"accounts","options":"{\"message_id\": \"ask_again\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_mqlite.exceptions.Retry", "worker": "example:12323:5fb9", "message": "busy", "delivery": 1, "failed_at": 1767225600000, "requested": true, "traceback": "Traceback (most recent call last):\n  File \"tests/releases/project/accounts.py\", line 14, in ask_again\n    raise Retry(\"busy\", delay=60)\ndjango_mqlite.exceptions.Retry: busy\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'MaxDeliveryCountExceeded', 'busy', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (61, 'accounts', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 1, 'use_invalid_priority', NULL, NULL, NULL, NULL, 'tests.releases.project.accounts.use_invalid_priority', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"accounts","options":"{\"message_id\": \"use_invalid_priority\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_tasks.exceptions.InvalidTaskError", "worker": "example:12323:5fb9", "message": "priority must be a whole number between -100 and 100.", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"tests/releases/project/accounts.py\", line 24, in use_invalid_priority\n    synchronize.using(priority=1_000)\n  File \"django_mqlite/task_backend/options.py\", line 265, in using\n    return replace(self, **_overrides(options))\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"dataclasses.py\", line 1501, in replace\n    return obj.__class__(**changes)\n           ^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/spellings.py\", line 107, in call\n    return function(*args, **options)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<string>\", line 21, in __init__\n  File \"django_mqlite/task_backend/options.py\", line 246, in __post_init__\n    Task.__post_init__(self)  # super() fails: slots=True replaces this class\n    ^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_tasks/base.py\", line 91, in __post_init__\n    self.get_backend().validate_task(self)\n  File \"django_mqlite/task_backend/backend.py\", line 178, in validate_task\n    self._validate(task)\n  File \"django_mqlite/task_backend/backend.py\", line 184, in _validate\n    self._apply_rules_of_framework(task)\n  File \"django_mqlite/task_backend/backend.py\", line 222, in _apply_rules_of_framework\n    raise invalid from None\ndjango_tasks.exceptions.InvalidTaskError: priority must be a whole number between -100 and 100.\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'MaxDeliveryCountExceeded', 'priority must be a whole number between -100 and 100.', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (60, 'accounts', 'dead_lettered', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 1, 'read_missing_result', NULL, NULL, NULL, NULL, 'tests.releases.project.accounts.read_missing_result', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"accounts","options":"{\"message_id\": \"read_missing_result\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_tasks.exceptions.TaskResultDoesNotExist", "worker": "example:12323:5fb9", "message": "missing", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"tests/releases/project/accounts.py\", line 19, in read_missing_result\n    synchronize.get_result(\"missing\")\n  File \"django_mqlite/task_backend/options.py\", line 300, in get_result\n    return self._own(stored_result(self, result_id))\n                     ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/results.py\", line 279, in stored_result\n    return _of_own_queue(task, task.get_backend().get_result(id))\n                               ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/utils/loop_marks.py\", line 88, in call\n    return function(*args, **kwargs)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/backend.py\", line 288, in get_result\n    raise TaskResultDoesNotExist(result_id)\ndjango_tasks.exceptions.TaskResultDoesNotExist: missing\n", "started_at": 1767225600000}]', NULL, 1767225600000, 'MaxDeliveryCountExceeded', 'missing', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (63, 'accounts', 'active', 0, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'own key', 'tests.releases.project.accounts.synchronize: account-7', 'customer-7', NULL, NULL, 'tests.releases.project.accounts.synchronize', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"accounts","options":"{\"correlation_id\": \"customer-7\", \"message_id\": \"own key\"}"}', '\x7b2261726773223a5b375d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (64, 'mqlite-mail-inline', 'active', -1, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, '179940110915.12323.6605393287192878955@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131303931352e31323332332e36363035333933323837313932383738393535406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3239202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22616e6e406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a2022496e6c696e65222c2022626f6479223a2022506c61696e222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22616e6e406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5b224d494d4542617365222c205b226279746573222c20225132397564475675644331556558426c4f6942706257466e5a53396e6157594b54556c4e525331575a584a7a615739754f6941784c6a414b513239756447567564433155636d467563325a6c63693146626d4e765a476c755a7a6f67596d467a5a545930436b4e76626e526c626e517453555136494478736232647650676f4b556a427352303945624768425544673943673d3d225d5d5d5d2c2022616c7465726e617469766573223a205b226c697374222c205b5b227475706c65222c205b223c696d67207372633d5c226369643a6c6f676f5c223e222c2022746578742f68746d6c225d5d5d5d2c20226d697865645f73756274797065223a202272656c61746564227d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (65, 'mqlite-mail-inline', 'active', -1, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, '179940110915.12323.1112908131949166436@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131303931352e31323332332e31313132393038313331393439313636343336406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3239202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22657665406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a202252656c61746564222c2022626f6479223a2022506c61696e222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22657665406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d2c2022616c7465726e617469766573223a205b226c697374222c205b5b227475706c65222c205b223c703e48544d4c3c2f703e222c2022746578742f68746d6c225d5d5d5d2c2022616c7465726e61746976655f73756274797065223a202272656c61746564227d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (66, 'mqlite-mail-inline', 'active', -1, NULL, false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, NULL, NULL, '179940110916.12323.14127363130295182011@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131303931362e31323332332e3134313237333633313330323935313832303131406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3239202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b227a6f65406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a202248656164657273222c2022626f6479223a2022506c61696e222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b227a6f65406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5b227475706c65222c205b22426363222c2022626f62406578616d706c652e636f6d225d5d2c205b227475706c65222c205b225375626a656374222c2022416761696e225d5d2c205b227475706c65222c205b22436f6e74656e742d54797065222c2022746578742f68746d6c225d5d5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (67, 'parcels', 'dead_lettered', 0, 'deliver', false, 1767225300000, 1767225300000, 0, 0, 0, NULL, NULL, 1, 1, 'in doubt', NULL, NULL, NULL, 'deliver', 'tests.releases.project.parcels.deliver', 'application/vnd.django-mqlite.task+json', '{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"parcels","options":"{\"max_attempts\": 1, \"group_id\": \"deliver\", \"message_id\": \"in doubt\"}"}', '\x7b2261726773223a5b5d2c226b7761726773223a7b7d7d', '[{"class": "django_mqlite.exceptions.WorkerDied", "worker": "example:12864:eb47", "message": "its worker process is dead", "delivery": 1, "failed_at": 1767225300000, "started_at": 1767225300000}]', NULL, 1767225300000, 'MaxDeliveryCountExceeded', 'the worker of delivery 1 died', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (72, 'parcels', 'dead_lettered', 0, 'labels', false, 1767225600000, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, 'discarded', NULL, NULL, NULL, 'labels', 'tests.releases.project.parcels.print_label', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"parcels","options":"{\"message_id\": \"discarded\"}"}', '\x7b2261726773223a5b22646973636172646564225d2c226b7761726773223a7b7d7d', '[{"class": "django_mqlite.exceptions.Discarded", "worker": "example:13271:e7ac", "message": "the message was discarded", "delivery": 1, "failed_at": 1767225600000, "started_at": 1767225600000}]', NULL, 1767225600000, 'Discarded', 'during delivery 1', 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (68, 'mqlite-mail-news', 'completed', 0, NULL, false, 1767225600000, 1767225600000, 0, 1767225600000, 0, NULL, 'example:12323:f7c1', 1, 0, NULL, NULL, '179940111462.12323.13085481545389507333@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131313436322e31323332332e3133303835343831353435333839353037333333406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3334202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22616e6e406578616d706c652e636f6d225d2c202273656e74223a207b22616e6e406578616d706c652e636f6d223a20224f4b227d7d', NULL, NULL, 1767225600000, NULL, NULL, 0, 0, NULL, 1767229200000, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (69, 'mqlite-mail-news', 'scheduled', 0, NULL, false, 1767225605590, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, '179940111462.12323.13085481545389507333@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20322c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131313436322e31323332332e3133303835343831353435333839353037333333406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3334202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b227a6f65406578616d706c652e636f6d225d2c20226f76657272696465735f726563697069656e7473223a20747275652c202269735f72656d61696e646572223a20747275652c2022756e636f6e6669726d6564223a20302c20227761735f72656675736564223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a20224e657773222c2022626f6479223a2022506c61696e205c7532373133222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22616e6e406578616d706c652e636f6d222c20227a6f65406578616d706c652e636f6d225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d7d7d', '[{"class": "smtplib.SMTPRecipientsRefused", "worker": "example:12323:f7c1", "message": "SMTP 450", "delivery": 1, "expected": true, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"django/core/mail/backends/smtp.py\", line 154, in send_messages\n    sent = self._send(message)\n           ^^^^^^^^^^^^^^^^^^^\n  File \"django/core/mail/backends/smtp.py\", line 173, in _send\n    self.connection.sendmail(\n  File \"smtplib.py\", line 901, in sendmail\n    raise SMTPRecipientsRefused(senderrs)\nsmtplib.SMTPRecipientsRefused: {''zoe@example.com'': (450, b''4.2.1 The mailbox is busy'')}\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.utils.error_text.RedactedError: SMTP 450\n", "started_at": 1767225600000}]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (70, 'mqlite-mail-kept', 'scheduled', -1, NULL, false, 1767225607193, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, '179940111493.12323.18150038932732306801@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131313439332e31323332332e3138313530303338393332373332333036383031406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3334202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22616e6e406578616d706c652e6f7267225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a20224b657074222c2022626f6479223a2022506c61696e222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22616e6e406578616d706c652e6f7267225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d7d7d', '[{"class": "smtplib.SMTPRecipientsRefused", "worker": "example:12323:6bc3", "message": "SMTP 550", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"django/core/mail/backends/smtp.py\", line 154, in send_messages\n    sent = self._send(message)\n           ^^^^^^^^^^^^^^^^^^^\n  File \"django/core/mail/backends/smtp.py\", line 173, in _send\n    self.connection.sendmail(\n  File \"smtplib.py\", line 901, in sendmail\n    raise SMTPRecipientsRefused(senderrs)\nsmtplib.SMTPRecipientsRefused: {''ann@example.org'': (550, b''5.7.1 Relaying denied'')}\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.utils.error_text.RedactedError: SMTP 550\n", "started_at": 1767225600000}]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (71, 'mqlite-mail-kept', 'scheduled', -1, NULL, false, 1767225606936, 1767225600000, 0, 0, 0, NULL, NULL, 1, 0, NULL, NULL, '179940111494.12323.17333781102436850488@example', NULL, NULL, 'mail', 'application/vnd.django-mqlite.mail+jsonl', NULL, '\x7b2276657273696f6e223a20312c20226d61696c6572223a206e756c6c2c20226d6573736167655f6964223a20223c3137393934303131313439342e31323332332e3137333333373831313032343336383530343838406578616d706c653e222c202264617465223a20224672692c203038204a616e20323032372030393a33383a3334202d30303030222c202266726f6d223a202273686f70406578616d706c652e636f6d222c2022726563697069656e7473223a205b22626f62406578616d706c652e6f7267225d2c20226f76657272696465735f726563697069656e7473223a2066616c73657d0a7b2261747472696275746573223a207b227375626a656374223a20224b657074222c2022626f6479223a2022506c61696e222c202266726f6d5f656d61696c223a202273686f70406578616d706c652e636f6d222c2022746f223a205b226c697374222c205b22626f62406578616d706c652e6f7267225d5d2c20226363223a205b226c697374222c205b5d5d2c2022626363223a205b226c697374222c205b5d5d2c20227265706c795f746f223a205b226c697374222c205b5d5d2c202265787472615f68656164657273223a205b2264696374222c205b5d5d2c20226174746163686d656e7473223a205b226c697374222c205b5d5d7d7d', '[{"class": "smtplib.SMTPRecipientsRefused", "worker": "example:12323:6bc3", "message": "SMTP 550", "delivery": 1, "failed_at": 1767225600000, "traceback": "Traceback (most recent call last):\n  File \"django/core/mail/backends/smtp.py\", line 154, in send_messages\n    sent = self._send(message)\n           ^^^^^^^^^^^^^^^^^^^\n  File \"django/core/mail/backends/smtp.py\", line 173, in _send\n    self.connection.sendmail(\n  File \"smtplib.py\", line 901, in sendmail\n    raise SMTPRecipientsRefused(senderrs)\nsmtplib.SMTPRecipientsRefused: {''bob@example.org'': (550, b''5.7.1 Relaying denied'')}\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.utils.error_text.RedactedError: SMTP 550\n", "started_at": 1767225600000}]', NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);
INSERT INTO public.mqlite_messages VALUES (73, 'parcels', 'scheduled', 0, 'labels', false, 1767225630000, 1767225600000, 0, 0, 0, NULL, NULL, 0, 0, 'follower', NULL, NULL, NULL, 'labels', 'tests.releases.project.parcels.print_label', 'application/vnd.django-mqlite.task+json', '{"backend":"default","first_queue":"parcels","options":"{\"message_id\": \"follower\"}"}', '\x7b2261726773223a5b22666f6c6c6f776572225d2c226b7761726773223a7b7d7d', NULL, NULL, 0, NULL, NULL, 0, 0, NULL, 0, DEFAULT, NULL, NULL, 0);


INSERT INTO public.mqlite_meta VALUES ('schema', '1', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('home', '{"location": {"address": "postgres on example:5432", "storage": ["postgres in 7728368859147841525"]}, "salt": "533c2e461f6edea0a1b1b9759ad25687", "digest": "9a456cc4", "debug": false}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.tasks.add default', '{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,1,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.tasks.fail default', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,2,2,0,0]],"last_failure":[1767225600000,2,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.tasks.return_an_object default', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,3,2,0,0]],"last_failure":[1767225600000,3,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('schedule:hourly', '{"definition": "every 3600 s", "position": 1767225600000, "paused": true, "last_id": 0, "last_tick": 0, "last_at": 0, "skipped_tick": 0, "error": ""}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('schedule-copy:hourly', '{"definition": "every 3600 s", "position": 1767225600000, "paused": true, "last_id": 0, "last_tick": 0, "last_at": 0, "skipped_tick": 0, "error": ""}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:removed.task default', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,4,2,0,0]],"last_failure":[1767225600000,4,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('matches:1767225600000:5034c44f669cb6f4', '{"paid:69884193": [1, 0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('stopped', '1767225600000', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('stopped-queues', '{"default": 1767225600000, "once": 1767225600000, "flows": 1767225600000, "celery": 1767225600000, "later": 1767225600000, "pages": 1767225600000, "accounts": 1767225600000, "mqlite-mail-news": 1767225600000}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('settled', '{"outcomes": {"default": [[0, 0, 1], [0, 2, 3]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "pages": [[0, 0, 1]], "accounts": [[0, 2, 3]], "parcels": [[0, 2, 1]], "mqlite-mail-news": [[0, 0, 1], [0, 1, 1]], "mqlite-mail-kept": [[0, 1, 2]]}, "flow": {"default": [[117815040, 0, 1], [117815040, 2, 4], [117815040, 1, 3]], "once": [[117815040, 0, 2], [117815040, 2, 2]], "flows": [[117815040, 0, 1], [117815040, 2, 1]], "celery": [[117815040, 0, 1], [117815040, 2, 1]], "later": [[117815040, 0, 1], [117815040, 2, 1]], "pages": [[117815040, 0, 1], [117815040, 2, 1]], "accounts": [[117815040, 1, 3], [117815040, 2, 3]], "parcels": [[117815020, 1, 1], [117815020, 2, 1]], "mqlite-mail-news": [[117815040, 0, 1], [117815040, 2, 2], [117815040, 1, 1]], "mqlite-mail-kept": [[117815040, 1, 2], [117815040, 2, 2]]}, "minutes": {"default": [[29453760, 0, 1], [29453760, 2, 4], [29453760, 1, 3]], "once": [[29453760, 0, 2], [29453760, 2, 2]], "flows": [[29453760, 0, 1], [29453760, 2, 1]], "celery": [[29453760, 0, 1], [29453760, 2, 1]], "later": [[29453760, 0, 1], [29453760, 2, 1]], "pages": [[29453760, 0, 1], [29453760, 2, 1]], "accounts": [[29453760, 1, 3], [29453760, 2, 3]], "parcels": [[29453755, 1, 1], [29453755, 2, 1]], "mqlite-mail-news": [[29453760, 0, 1], [29453760, 2, 2], [29453760, 1, 1]], "mqlite-mail-kept": [[29453760, 1, 2], [29453760, 2, 2]]}, "half_hours": {"default": [[981792, 0, 1], [981792, 1, 3]], "once": [[981792, 0, 2]], "flows": [[981792, 0, 1]], "celery": [[981792, 0, 1]], "later": [[981792, 0, 1]], "pages": [[981792, 0, 1]], "accounts": [[981792, 1, 3]], "parcels": [[981791, 1, 1]], "mqlite-mail-news": [[981792, 0, 1], [981792, 1, 1]], "mqlite-mail-kept": [[981792, 1, 2]]}, "wait_classes": {"default": [[0, 0, 4]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "pages": [[0, 0, 1]], "accounts": [[0, 0, 3]], "mqlite-mail-news": [[0, 0, 2]], "mqlite-mail-kept": [[0, 0, 2]]}, "wait_ms": {"default": [[0, 0, 0]], "once": [[0, 0, 0]], "flows": [[0, 0, 0]], "celery": [[0, 0, 0]], "later": [[0, 0, 0]], "pages": [[0, 0, 0]], "accounts": [[0, 0, 0]], "mqlite-mail-news": [[0, 0, 0]], "mqlite-mail-kept": [[0, 0, 0]]}, "run_classes": {"default": [[0, 0, 4]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "pages": [[0, 0, 1]], "accounts": [[0, 0, 3]], "mqlite-mail-news": [[0, 0, 2]], "mqlite-mail-kept": [[0, 0, 2]]}, "run_ms": {"default": [[0, 0, 0]], "once": [[0, 0, 0]], "flows": [[0, 0, 0]], "celery": [[0, 0, 0]], "later": [[0, 0, 0]], "pages": [[0, 0, 0]], "accounts": [[0, 0, 0]], "mqlite-mail-news": [[0, 0, 0]], "mqlite-mail-kept": [[0, 0, 0]]}, "waits": {"default": [[2945376, 0, 4]], "once": [[2945376, 0, 2]], "flows": [[2945376, 0, 1]], "celery": [[2945376, 0, 1]], "later": [[2945376, 0, 1]], "pages": [[2945376, 0, 1]], "accounts": [[2945376, 0, 3]], "mqlite-mail-news": [[2945376, 0, 2]], "mqlite-mail-kept": [[2945376, 0, 2]]}, "runs": {"default": [[2945376, 0, 4]], "once": [[2945376, 0, 2]], "flows": [[2945376, 0, 1]], "celery": [[2945376, 0, 1]], "later": [[2945376, 0, 1]], "pages": [[2945376, 0, 1]], "accounts": [[2945376, 0, 3]], "mqlite-mail-news": [[2945376, 0, 2]], "mqlite-mail-kept": [[2945376, 0, 2]]}}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('failure-mails', '[1767225600000, {"Task tests.releases.project.tasks.fail\nValueError": [1767229200000, 1767225600000, 1, 2], "Task tests.releases.project.tasks.return_an_object\nReturnValueRefused": [1767229200000, 1767225600000, 1, 3], "Task removed.task\nUnknownTask": [1767229200000, 1767225600000, 1, 4], "Task tests.releases.project.parcels.deliver\nWorkerDied": [1767228900000, 1767225300000, 0, 0], "Task tests.releases.project.accounts.ask_again\nRetry": [1767229200000, 1767225600000, 0, 0], "Task tests.releases.project.accounts.read_missing_result\nTaskResultDoesNotExist": [1767229200000, 1767225600000, 0, 0], "Task tests.releases.project.accounts.use_invalid_priority\nInvalidTaskError": [1767229200000, 1767225600000, 0, 0]}]', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.tasks.add flows', '{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,41,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.canvas.double celery', '{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,43,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.canvas.double later', '{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,48,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.tasks.add pages', '{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,56,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('runtime-schedule:digest', '{"options": {"every": 60, "queue": "ticks", "max_delivery_count": 3}, "record": {"definition": "every 60 s", "position": 1767225600000, "paused": true, "last_id": 0, "last_tick": 0, "last_at": 0, "skipped_tick": 0, "error": ""}, "due": 0}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('runtime-paused:digest', '', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.accounts.ask_again accounts', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,59,2,0,0]],"last_failure":[1767225600000,59,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.accounts.read_missing_result accounts', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,60,2,0,0]],"last_failure":[1767225600000,60,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.accounts.use_invalid_priority accounts', '{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,61,2,0,0]],"last_failure":[1767225600000,61,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('crashes', '{"crashes": [["example:12864:eb47", 1767225300000, [["parcels", 67, "tests.releases.project.parcels.deliver"]], 0, 0, null]]}', 1767225300000);
INSERT INTO public.mqlite_meta VALUES ('task:tests.releases.project.parcels.deliver parcels', '{"periods":[[[1767225300000,0,1],[0],[0]]],"last_runs":[[1767225300000,67,2,0,0]],"last_failure":[1767225300000,67,2,0,0],"outcomes":[0,0,1,0],"classes":[[0],[0]],"ms":[0,0],"streak":[0,1767225300000]}', 1767225300000);
INSERT INTO public.mqlite_meta VALUES ('deaths', '{"example:12864:eb47": [1767225300000, "{\"host\": \"example\", \"boot_id\": \"00000000-0000-0000-0000-000000000000\", \"pid_namespace\": 4026531836, \"pid\": 12864, \"process_started_at\": 3447.22, \"queues\": [\"parcels\"], \"slots\": 8, \"in_flight\": 0, \"started_at\": 1767225300000, \"reaps\": true, \"memory\": 97464320, \"queue_slots\": {}, \"unknown_tasks\": [], \"import_errors\": [], \"alerts\": false, \"retry_errors\": {}, \"succeeded_at\": {}, \"prefetch\": 0, \"is_stopping\": false, \"receivers\": 0, \"timed_out\": [], \"mutes\": true}", 1767225300000]}', 1767225300000);
INSERT INTO public.mqlite_meta VALUES ('alerts', '{"task parcels tests.releases.project.parcels.deliver": {"problem": {"code": "in_doubt", "text": "Run #67 of tests.releases.project.parcels.deliver has stopped at step \u201cship\u201d, which was interrupted and may have had its effect.", "advice": "Check that, and use `manage.py mqlite resume-run 67`. If the workflow has nothing to undo, give it `compensates=False`.", "queue": "parcels", "task": "tests.releases.project.parcels.deliver", "schedule": "", "message": 67}, "began_at": 1767225600000, "gone_at": 0, "awaits_mail": false, "retry_at": 0}}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('alerts-mailed', '{"in_doubt task parcels tests.releases.project.parcels.deliver": 1767225600000}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:mail mqlite-mail-news', '{"periods":[[[1767225600000,1,1],[0,2],[0,2]]],"last_runs":[[1767225600000,69,1,0,0],[1767225600000,68,0,0,0]],"last_failure":[1767225600000,69,1,0,0],"outcomes":[1,1,0,0],"classes":[[0,2],[0,2]],"ms":[0,0],"streak":[1767225600000,0]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('task:mail mqlite-mail-kept', '{"periods":[[[1767225600000,0,2],[0,2],[0,2]]],"last_runs":[[1767225600000,71,1,0,0],[1767225600000,70,1,0,0]],"last_failure":[1767225600000,71,1,0,0],"outcomes":[0,2,0,0],"classes":[[0,2],[0,2]],"ms":[0,0],"streak":[0,1767225600000]}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('worker:example:13271:e7ac', '{"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 13271, "process_started_at": 3453.37, "queues": ["parcels"], "slots": 2, "in_flight": 0, "started_at": 1767225600000, "reaps": true, "memory": 101347328, "queue_slots": {}, "unknown_tasks": [], "import_errors": [], "alerts": false, "retry_errors": {}, "succeeded_at": {}, "prefetch": 0, "is_stopping": false, "receivers": 0, "timed_out": [], "mutes": true}', 1767225600000);
INSERT INTO public.mqlite_meta VALUES ('hold:parcels wa2a1cd27e82377bdb2188ec45db4c8900000000000000048', '{"id": 72, "lock_duration_ms": 30000, "discarded_at": 1767225600000, "worker": "example:13271:e7ac", "line": "labels", "unique_key": null, "limit_key": null, "followers": [73]}', 1767225630000);


INSERT INTO public.mqlite_queues VALUES ('default', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('jobs', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('groups', 'queue', 'group_fifo', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('strict', 'queue', 'strict_fifo', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('once', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('ticks', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('flows', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('later', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('parcels', 'queue', 'group_fifo', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('mqlite-mail-news', 'queue', 'standard', 30000, 100, 10000, 3600000, 0, true, 0, 3600000, 0, 0, 0, 3, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('reports', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('pages', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('mqlite-mail-kept', 'queue', 'standard', 30000, 100, 10000, 3600000, 0, true, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('accounts', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 3600000, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('mqlite-mail-inline', 'queue', 'standard', 30000, 100, 10000, 3600000, 0, true, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('celery', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('mqlite-mail', 'queue', 'standard', 30000, 100, 10000, 3600000, 0, true, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('paused', 'queue', 'standard', 7000, 2, 1000, 9000, 0, false, 0, 0, 0, -1, 0, 0, 0, 0, 0, 0, true, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('everything', 'subscription', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('paid', 'subscription', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('limited', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 2, 100, 60000, 480000, 1767225600000, false, 1767225600000, 1767225600000, 0, 0, 0, false, 1);
INSERT INTO public.mqlite_queues VALUES ('customers', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 1, 0, 0, true, 3);
INSERT INTO public.mqlite_queues VALUES ('taken', 'queue', 'standard', 30000, 10, 1000, 3600000, 0, true, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, false, 1767225600000, 1767225600000, 0, 0, 0, true, 2);


INSERT INTO public.mqlite_receive_attempts VALUES ('jobs', 'completed', '[[8, "8326777988b8b5cb7c63b323134e8ee60000000000000008"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('jobs', 'abandoned', '[[9, "3357f69fe8a7fdac4356dc60cc54887d0000000000000009"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('jobs', 'rejected', '[[10, "8f5065036456bafe3fb390ae58d420a1000000000000000a"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('jobs', 'deferred', '[[11, "1bc2dfba1bafbd323b0d8bb9342be77f000000000000000b"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('jobs', 'locked', '[[12, "d4de3ce5b20b40d317e508157c49dba7000000000000000c"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('groups', 'redriven', '[[17, "5b6c517b51817982f2a6efd816e0b0230000000000000011"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('groups', 'locked head', '[[18, "96d30ef5ea612db941c90f6d241b29a70000000000000012"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('limited', 'progress', '[[30, "f992fd149981bb3829b96c728b74664b000000000000001e"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('limited', 'deleted', '[]', '[[31, "limited", "active", 0, null, false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, null, null, 1, 0, null, null, "deleted", null, null, null, "text/plain; charset=utf-8", null, "ZGVsZXRlZA==", null, null, 0, null, null, null]]', 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('customers', 'slot', '[[32, "68cd3f997d77a5ebba202501cd62fcdd0000000000000020"]]', NULL, 1767227400000);
INSERT INTO public.mqlite_receive_attempts VALUES ('taken', 'taken', '[]', '[[58, "taken", "active", 0, null, false, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, null, null, 1, 0, null, null, null, null, null, null, "text/plain; charset=utf-8", null, "dGFrZW4=", null, null, 0, null, null, "a"]]', 1767227400000);


INSERT INTO public.mqlite_settlement_receipts VALUES (1, 'wdda075d1d6991b19be0952966d9a53800000000000000001', 'default', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (2, 'wfc0dd32ff19e1202722059708f6e597e0000000000000002', 'default', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (3, 'wbbf3767631d63b2807e61cec9332d7760000000000000003', 'default', 'reject', '["ReturnValueRefused", "TypeError: the return value is <object object at 0x7f1bffac7550>. Unsupported type: JSON would change or reject <class ''object''>"]', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (4, 'w26de970961f5b2de6b5bb67981d077830000000000000004', 'default', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (5, 'we0bc3ac270519a1428fc8d2ab7d11aa50000000000000005', 'once', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (6, 'wda50aa3961478610bc45355119b1504d0000000000000006', 'once', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (8, '8326777988b8b5cb7c63b323134e8ee60000000000000008', 'jobs', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (9, '3357f69fe8a7fdac4356dc60cc54887d0000000000000009', 'jobs', 'abandon', '60000', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (10, '8f5065036456bafe3fb390ae58d420a1000000000000000a', 'jobs', 'reject', '["Broken", "on purpose"]', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (11, '1bc2dfba1bafbd323b0d8bb9342be77f000000000000000b', 'jobs', 'defer', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (17, '5b6c517b51817982f2a6efd816e0b0230000000000000011', 'groups', 'reject', '["Broken", ""]', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (0, 'af3015eca0f01bf6b4020b3e6c330126', 'limited', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (41, 'wd867c3df468860111ed718eae8b842210000000000000029', 'flows', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (43, 'w597e42c4621f67f81f5830ebf788c269000000000000002b', 'celery', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (45, '45086b1b5e5b98ca9ca7c5237c696192000000000000002d', 'mqlite-mail', 'abandon', '60000', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (48, 'w5e7160416b79ebffc3d629e0041e5c910000000000000030', 'later', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (56, 'wfce137342e1fcce7812b5031b9d3de0e0000000000000038', 'pages', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (0, 'e44b12eb1de405ac6a7e4c287ef1475a', 'taken', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (59, 'w9a42ea2ac2c6d127c552db73b5f270ad000000000000003b', 'accounts', 'abandon', '60000', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (60, 'wa0c9b72fc545908ac2807b0719058246000000000000003c', 'accounts', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (61, 'w3227bad8686c29e402bf37aa84b127bb000000000000003d', 'accounts', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (68, 'wef0ee8640db84874c1a6b163fe66eb7a0000000000000044', 'mqlite-mail-news', 'complete', '', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (69, 'w8fb53be9c9bb10c099233e1b4693a7bd0000000000000045', 'mqlite-mail-news', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (70, 'wef71910bc0aa82060b99ee6bb02c8f8c0000000000000046', 'mqlite-mail-kept', 'abandon', 'null', 1767227400000);
INSERT INTO public.mqlite_settlement_receipts VALUES (71, 'w6e7ede26e9c8b194eb7aabaaaf120ce40000000000000047', 'mqlite-mail-kept', 'abandon', 'null', 1767227400000);


INSERT INTO public.mqlite_steps VALUES (40, ':batch', 0, 'gather', 'open', 1, NULL, false, false, 1767225600000, 0, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (40, ':batch', 2, 'child', 'open', 0, 42, false, false, 1767225600000, 0, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (38, ':state', 0, 'state', 'done', 2, NULL, false, false, 1767225600000, 0, 0, '{"begun": ["charge \u201c\u00e9\u201d"], "interrupted": ["charge \u201c\u00e9\u201d"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0, "compensates": true, "own_limit": null}');
INSERT INTO public.mqlite_steps VALUES (38, 'charge “é”', 0, 'step', 'done', 2, NULL, false, false, 1767225600000, 0, 1767225600000, '"charge waiting"');
INSERT INTO public.mqlite_steps VALUES (38, 'packed', 0, 'wait', 'open', 3, NULL, false, false, 1767225600000, 0, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (39, ':state', 0, 'state', 'done', 2, NULL, false, false, 1767225600000, 0, 0, '{"begun": ["charge \u201c\u00e9\u201d"], "interrupted": ["charge \u201c\u00e9\u201d"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0, "compensates": true, "own_limit": null}');
INSERT INTO public.mqlite_steps VALUES (39, 'charge “é”', 0, 'step', 'done', 2, NULL, false, false, 1767225600000, 0, 1767225600000, '"charge sleeping"');
INSERT INTO public.mqlite_steps VALUES (39, 'pause', 0, 'sleep', 'open', 3, NULL, false, false, 1767225600000, 1767229200000, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (40, ':batch', 1, 'child', 'done', 0, 41, false, false, 1767225600000, 0, 1767225600000, '{"sum":3}');
INSERT INTO public.mqlite_steps VALUES (55, 'pages', 1, 'child', 'done', 0, 56, false, false, 1767225600000, 0, 1767225600000, '{"sum":3}');
INSERT INTO public.mqlite_steps VALUES (62, ':state', 0, 'state', 'done', 2, NULL, false, false, 1767225600000, 0, 0, '{"begun": ["read"], "interrupted": ["read"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0, "compensates": true, "own_limit": null}');
INSERT INTO public.mqlite_steps VALUES (47, 'charge', 0, 'step', 'done', 2, NULL, false, false, 1767225600000, 0, 1767225600000, '"bill 2 47-1767225600000-8280fd0ab93bfa33"');
INSERT INTO public.mqlite_steps VALUES (47, ':state', 0, 'state', 'done', 2, NULL, false, false, 1767225600000, 0, 0, '{"begun": ["charge"], "interrupted": ["charge"], "ordinal": 2, "is_shielded": false, "is_receiving": true, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 1, "carried_cancel": 0, "compensates": true, "own_limit": null}');
INSERT INTO public.mqlite_steps VALUES (47, 'payment', 0, 'receive', 'open', 3, NULL, false, false, 1767225600000, 0, 0, '["paid"]');
INSERT INTO public.mqlite_steps VALUES (55, ':state', 0, 'state', 'done', 2, NULL, false, false, 1767225600000, 0, 0, '{"begun": ["open"], "interrupted": ["open"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0, "compensates": false, "own_limit": null}');
INSERT INTO public.mqlite_steps VALUES (55, 'open', 0, 'step', 'done', 2, NULL, false, false, 1767225600000, 0, 1767225600000, '"open"');
INSERT INTO public.mqlite_steps VALUES (55, 'pages', 2, 'child', 'open', 0, 57, false, false, 1767225600000, 0, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (55, 'pages', 0, 'gather', 'open', 3, NULL, false, false, 1767225600000, 0, 0, '[["c057ab5623b0", "c057ab5623b0"], ["50090ff8afc7", "e34b2f4b80ff"]]');
INSERT INTO public.mqlite_steps VALUES (62, 'read', 0, 'step', 'done', 2, NULL, false, false, 1767225600000, 0, 1767225600000, '{"$mqlite.types":[[["7",0],"bytes",null],[["7"],"tuple",null],[[],"keys",{"7":7}]],"value":{"7":["/w==","EUR"]}}');
INSERT INTO public.mqlite_steps VALUES (62, 'pause', 0, 'sleep', 'open', 3, NULL, false, false, 1767225600000, 1767229200000, 0, NULL);
INSERT INTO public.mqlite_steps VALUES (67, 'pack', 0, 'step', 'done', 2, NULL, false, false, 1767225300000, 0, 1767225300000, '"pack"');
INSERT INTO public.mqlite_steps VALUES (67, ':state', 0, 'state', 'done', 3, NULL, false, false, 1767225300000, 0, 0, '{"begun": ["ship"], "interrupted": ["ship"], "ordinal": 3, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0, "compensates": true, "own_limit": null}');


INSERT INTO public.mqlite_subscriptions VALUES ('everything', 'orders', '', '', 1767225600000);
INSERT INTO public.mqlite_subscriptions VALUES ('paid', 'orders', 'subject == "order.paid"', '', 1767225600000);


SELECT pg_catalog.setval('public.django_migrations_id_seq', 18, true);


SELECT pg_catalog.setval('public.mqlite_messages_id_seq', 74, true);


ALTER TABLE ONLY public.django_migrations
    ADD CONSTRAINT django_migrations_pkey PRIMARY KEY (id);


ALTER TABLE ONLY public.mqlite_access_keys
    ADD CONSTRAINT mqlite_access_keys_digest_key UNIQUE (digest);


ALTER TABLE ONLY public.mqlite_access_keys
    ADD CONSTRAINT mqlite_access_keys_pkey PRIMARY KEY (name);


ALTER TABLE ONLY public.mqlite_celery
    ADD CONSTRAINT mqlite_celery_pkey PRIMARY KEY (kind, name, member);


ALTER TABLE ONLY public.mqlite_dedup
    ADD CONSTRAINT mqlite_dedup_pkey PRIMARY KEY (queue, key);


ALTER TABLE ONLY public.mqlite_messages
    ADD CONSTRAINT mqlite_messages_pkey PRIMARY KEY (id);


ALTER TABLE ONLY public.mqlite_meta
    ADD CONSTRAINT mqlite_meta_pkey PRIMARY KEY (key);


ALTER TABLE ONLY public.mqlite_queues
    ADD CONSTRAINT mqlite_queues_pkey PRIMARY KEY (name);


ALTER TABLE ONLY public.mqlite_receive_attempts
    ADD CONSTRAINT mqlite_receive_attempts_pkey PRIMARY KEY (queue, attempt_id);


ALTER TABLE ONLY public.mqlite_settlement_receipts
    ADD CONSTRAINT mqlite_settlement_receipts_pkey PRIMARY KEY (message, lock_token);


ALTER TABLE ONLY public.mqlite_steps
    ADD CONSTRAINT mqlite_steps_pkey PRIMARY KEY (run, name, "position");


ALTER TABLE ONLY public.mqlite_subscriptions
    ADD CONSTRAINT mqlite_subscriptions_pkey PRIMARY KEY (subscription);


CREATE INDEX mqlite_attempts_expiry ON public.mqlite_receive_attempts USING btree (expires_at);


CREATE INDEX mqlite_celery_due ON public.mqlite_celery USING btree (expires_at) WHERE (expires_at IS NOT NULL);


CREATE INDEX mqlite_dedup_expiry ON public.mqlite_dedup USING btree (expires_at);


CREATE INDEX mqlite_messages_active ON public.mqlite_messages USING btree (queue, blocked, priority DESC, id) INCLUDE (visible_at) WHERE (state = 'active'::text);


CREATE INDEX mqlite_messages_admitted ON public.mqlite_messages USING btree (queue, priority DESC, turn, id) WHERE ((turn <> 0) AND ((state || ''::text) = 'active'::text) AND (NOT blocked));


CREATE INDEX mqlite_messages_completed ON public.mqlite_messages USING btree (queue, finished_at, id) WHERE (state = 'completed'::text);


CREATE INDEX mqlite_messages_correlation_id ON public.mqlite_messages USING btree (correlation_id) WHERE (correlation_id IS NOT NULL);


CREATE INDEX mqlite_messages_dead ON public.mqlite_messages USING btree (queue, finished_at, id) WHERE (state = 'dead_lettered'::text);


CREATE INDEX mqlite_messages_deferred ON public.mqlite_messages USING btree (queue, id) WHERE (state = 'deferred'::text);


CREATE INDEX mqlite_messages_died ON public.mqlite_messages USING btree (finished_at, id) WHERE (state = 'dead_lettered'::text);


CREATE INDEX mqlite_messages_expiring ON public.mqlite_messages USING btree (expires_at) WHERE ((expires_at > 0) AND (state = ANY (ARRAY['active'::text, 'deferred'::text, 'scheduled'::text])));


CREATE INDEX mqlite_messages_group_id ON public.mqlite_messages USING btree (group_id) WHERE (group_id IS NOT NULL);


CREATE UNIQUE INDEX mqlite_messages_head ON public.mqlite_messages USING btree (queue, line) WHERE ((line IS NOT NULL) AND (NOT blocked) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])));


CREATE INDEX mqlite_messages_kept ON public.mqlite_messages USING btree (kept_until) WHERE (state = 'completed'::text);


CREATE INDEX mqlite_messages_key ON public.mqlite_messages USING btree (queue, COALESCE(('key:'::text || limit_key), ('group:'::text || line), ''::text), ((state || ''::text)), turn, priority DESC, id) WHERE ((turn IS NOT NULL) AND (finished_at = 0) AND (NOT blocked));


CREATE INDEX mqlite_messages_locked ON public.mqlite_messages USING btree (queue, locked_until, id) WHERE (state = 'locked'::text);


CREATE INDEX mqlite_messages_message_id ON public.mqlite_messages USING btree (message_id) WHERE (message_id IS NOT NULL);


CREATE INDEX mqlite_messages_scheduled ON public.mqlite_messages USING btree (queue, visible_at, id) INCLUDE (delivery_count) WHERE (state = 'scheduled'::text);


CREATE INDEX mqlite_messages_subject ON public.mqlite_messages USING btree (subject) WHERE (subject IS NOT NULL);


CREATE UNIQUE INDEX mqlite_messages_unique_key ON public.mqlite_messages USING btree (queue, unique_key) WHERE ((unique_key IS NOT NULL) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])));


CREATE INDEX mqlite_messages_waiting ON public.mqlite_messages USING btree (queue, line, id) WHERE blocked;


CREATE INDEX mqlite_receipts_expiry ON public.mqlite_settlement_receipts USING btree (expires_at);


CREATE INDEX mqlite_steps_child ON public.mqlite_steps USING btree (child) WHERE (child IS NOT NULL);


CREATE INDEX mqlite_steps_open ON public.mqlite_steps USING btree (((run + 0)), ((name || ''::text)), "position") WHERE ((state = 'open'::text) AND (kind = 'child'::text));


CREATE INDEX mqlite_steps_unseen ON public.mqlite_steps USING btree (((run + 0))) WHERE unseen;


CREATE INDEX mqlite_steps_waiting ON public.mqlite_steps USING btree (((kind || ''::text)), ((run + 0))) WHERE (((kind || ''::text) = 'event'::text) OR (((state || ''::text) = 'open'::text) AND ((kind || ''::text) <> 'child'::text)));


CREATE INDEX mqlite_subscriptions_topic ON public.mqlite_subscriptions USING btree (topic, subscription);


CREATE TRIGGER mqlite_celery_copied AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = 'dead_lettered'::text))) EXECUTE FUNCTION public.mqlite_celery_copied();


CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = ANY (ARRAY['active'::text, 'scheduled'::text, 'deferred'::text])))) EXECUTE FUNCTION public.mqlite_celery_deleted();


CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (new.state = 'dead_lettered'::text) AND (old.state <> 'dead_lettered'::text) AND (new.dead_letter_reason <> 'TaskFailed'::text))) EXECUTE FUNCTION public.mqlite_celery_died();


CREATE TRIGGER mqlite_celery_redriven AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = 'dead_lettered'::text))) EXECUTE FUNCTION public.mqlite_celery_redriven();


CREATE TRIGGER mqlite_celery_sent BEFORE INSERT ON public.mqlite_messages FOR EACH ROW WHEN ((new.content_type = 'application/vnd.django-mqlite.celery+json'::text)) EXECUTE FUNCTION public.mqlite_celery_sent();


CREATE TRIGGER mqlite_follow_id BEFORE INSERT ON public.mqlite_messages FOR EACH ROW WHEN ((current_setting('session_replication_role'::text) = 'replica'::text)) EXECUTE FUNCTION public.mqlite_follow_id();

ALTER TABLE public.mqlite_messages ENABLE REPLICA TRIGGER mqlite_follow_id;


CREATE TRIGGER mqlite_key_change AFTER UPDATE OF state, blocked ON public.mqlite_messages FOR EACH ROW WHEN ((new.turn IS NOT NULL)) EXECUTE FUNCTION public.mqlite_key_change();


CREATE TRIGGER mqlite_key_join BEFORE INSERT ON public.mqlite_messages FOR EACH ROW WHEN ((new.turn IS NOT NULL)) EXECUTE FUNCTION public.mqlite_key_join();


CREATE TRIGGER mqlite_key_leave AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN ((old.turn IS NOT NULL)) EXECUTE FUNCTION public.mqlite_key_change();


CREATE TRIGGER mqlite_line_finish AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.line IS NOT NULL) AND (NOT old.blocked) AND (old.state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])) AND (new.state = ANY (ARRAY['completed'::text, 'dead_lettered'::text])))) EXECUTE FUNCTION public.mqlite_line_leave();


CREATE TRIGGER mqlite_line_join AFTER INSERT ON public.mqlite_messages FOR EACH ROW WHEN (new.blocked) EXECUTE FUNCTION public.mqlite_line_join();


CREATE TRIGGER mqlite_line_leave AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.line IS NOT NULL) AND (NOT old.blocked) AND (old.state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])))) EXECUTE FUNCTION public.mqlite_line_leave();


CREATE TRIGGER mqlite_line_return AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((new.line IS NOT NULL) AND ((new.blocked AND (old.state = ANY (ARRAY['completed'::text, 'dead_lettered'::text]))) OR ((NOT new.blocked) AND (old.state = ANY (ARRAY['locked'::text, 'deferred'::text])) AND (new.state = ANY (ARRAY['active'::text, 'scheduled'::text])))))) EXECUTE FUNCTION public.mqlite_line_return();


CREATE TRIGGER mqlite_steps_delete AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.properties)::text ~~ '%"mqlite.workflow"%'::text)) EXECUTE FUNCTION public.mqlite_steps_follow();


CREATE TRIGGER mqlite_steps_update AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN ((((new.state = 'dead_lettered'::text) <> (old.state = 'dead_lettered'::text)) OR ((new.state = 'completed'::text) AND (new.reply_to ~~ 'workflow:%'::text)))) EXECUTE FUNCTION public.mqlite_steps_follow();


ALTER TABLE ONLY public.mqlite_dedup
    ADD CONSTRAINT mqlite_dedup_queue_fkey FOREIGN KEY (queue) REFERENCES public.mqlite_queues(name) ON DELETE CASCADE;


ALTER TABLE ONLY public.mqlite_messages
    ADD CONSTRAINT mqlite_messages_queue_fkey FOREIGN KEY (queue) REFERENCES public.mqlite_queues(name) ON DELETE CASCADE;


ALTER TABLE ONLY public.mqlite_receive_attempts
    ADD CONSTRAINT mqlite_receive_attempts_queue_fkey FOREIGN KEY (queue) REFERENCES public.mqlite_queues(name) ON DELETE CASCADE;


ALTER TABLE ONLY public.mqlite_subscriptions
    ADD CONSTRAINT mqlite_subscriptions_subscription_fkey FOREIGN KEY (subscription) REFERENCES public.mqlite_queues(name) ON DELETE CASCADE;

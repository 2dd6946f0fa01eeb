CREATE TABLE mqlite_access_keys (
    name text COLLATE "C" NOT NULL,
    digest text COLLATE "C" NOT NULL,
    rights text COLLATE "C" NOT NULL DEFAULT '{}'::text,
    created_at bigint NOT NULL,
    expires_at bigint NOT NULL DEFAULT 0,
    last_used_at bigint NOT NULL DEFAULT 0,
    revoked_at bigint NOT NULL DEFAULT 0,
    CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint))),
    CHECK ((length(digest) = 64)),
    UNIQUE (digest),
    CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    CHECK (((last_used_at >= 0) AND (last_used_at <= '253402300799999'::bigint))),
    PRIMARY KEY (name),
    CHECK (((revoked_at >= 0) AND (revoked_at <= '253402300799999'::bigint)))
) WITH (fillfactor=50);

CREATE TABLE mqlite_dedup (
    queue text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    data_sha256 text COLLATE "C" NOT NULL,
    message bigint NOT NULL,
    expires_at bigint NOT NULL,
    CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    PRIMARY KEY (queue, key),
    FOREIGN KEY (queue) REFERENCES mqlite_queues(name) ON DELETE CASCADE
) WITH (autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05, autovacuum_vacuum_cost_delay=0);

CREATE TABLE mqlite_messages (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    queue text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL DEFAULT 'active'::text,
    priority bigint NOT NULL DEFAULT 0,
    line text COLLATE "C",
    blocked boolean NOT NULL DEFAULT false,
    visible_at bigint NOT NULL DEFAULT 0,
    enqueued_at bigint NOT NULL,
    expires_at bigint NOT NULL DEFAULT 0,
    locked_at bigint NOT NULL DEFAULT 0,
    locked_until bigint NOT NULL DEFAULT 0,
    lock_token text COLLATE "C",
    locked_by text COLLATE "C",
    delivery_count bigint NOT NULL DEFAULT 0,
    max_delivery_count bigint NOT NULL DEFAULT 0,
    message_id text COLLATE "C",
    unique_key text COLLATE "C",
    correlation_id text COLLATE "C",
    reply_to text COLLATE "C",
    group_id text COLLATE "C",
    subject text COLLATE "C",
    content_type text COLLATE "C",
    properties json,
    body bytea NOT NULL,
    errors jsonb,
    result json,
    finished_at bigint NOT NULL DEFAULT 0,
    dead_letter_reason text COLLATE "C",
    dead_letter_description text COLLATE "C",
    interruptions bigint NOT NULL DEFAULT 0,
    uncounted_retries bigint NOT NULL DEFAULT 0,
    progress json,
    kept_until bigint NOT NULL DEFAULT 0,
    error_class text COLLATE "C" GENERATED ALWAYS AS (NULLIF("substring"(((errors -> '-1'::integer) ->> 'class'::text), '[^.]*$'::text), ''::text)) STORED,
    CHECK (((state = 'locked'::text) = (lock_token IS NOT NULL))),
    CHECK (((NOT blocked) OR ((line IS NOT NULL) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text]))))),
    CHECK (((enqueued_at >= 0) AND (enqueued_at <= '253402300799999'::bigint))),
    CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    CHECK (((finished_at >= 0) AND (finished_at <= '253402300799999'::bigint))),
    CHECK (((kept_until >= 0) AND (kept_until <= '253402300799999'::bigint))),
    CHECK (((locked_at >= 0) AND (locked_at <= '253402300799999'::bigint))),
    CHECK (((locked_until >= 0) AND (locked_until <= '253402300799999'::bigint))),
    CHECK ((max_delivery_count >= 0)),
    PRIMARY KEY (id),
    FOREIGN KEY (queue) REFERENCES mqlite_queues(name) ON DELETE CASCADE,
    CHECK ((state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text, 'completed'::text, 'dead_lettered'::text]))),
    CHECK (((visible_at >= 0) AND (visible_at <= '253402300799999'::bigint)))
) WITH (fillfactor=85, autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05, autovacuum_vacuum_cost_delay=0);

CREATE TABLE mqlite_meta (
    key text COLLATE "C" NOT NULL,
    value text COLLATE "C" NOT NULL,
    updated_at bigint NOT NULL,
    PRIMARY KEY (key),
    CHECK (((updated_at >= 0) AND (updated_at <= '253402300799999'::bigint)))
) WITH (fillfactor=50, autovacuum_vacuum_threshold=100);

CREATE TABLE mqlite_queues (
    name text COLLATE "C" NOT NULL,
    kind text COLLATE "C" NOT NULL DEFAULT 'queue'::text,
    ordering_mode text COLLATE "C" NOT NULL DEFAULT 'standard'::text,
    lock_duration_ms bigint NOT NULL DEFAULT 30000,
    max_delivery_count bigint NOT NULL DEFAULT 10,
    backoff_base_ms bigint NOT NULL DEFAULT 1000,
    backoff_max_ms bigint NOT NULL DEFAULT 3600000,
    default_ttl_ms bigint NOT NULL DEFAULT 0,
    dead_letter_on_expire boolean NOT NULL DEFAULT true,
    dedup_window_ms bigint NOT NULL DEFAULT 0,
    retain_completed_ms bigint NOT NULL DEFAULT 0,
    dlq_max_age_ms bigint NOT NULL DEFAULT 0,
    dlq_max_count bigint NOT NULL DEFAULT 0,
    dlq_max_bytes bigint NOT NULL DEFAULT 0,
    max_in_flight bigint NOT NULL DEFAULT 0,
    rate_count bigint NOT NULL DEFAULT 0,
    rate_period_ms bigint NOT NULL DEFAULT 0,
    rate_tokens bigint NOT NULL DEFAULT 0,
    rate_updated_at bigint NOT NULL DEFAULT 0,
    paused boolean NOT NULL DEFAULT false,
    created_at bigint NOT NULL,
    updated_at bigint NOT NULL,
    CHECK ((backoff_base_ms >= 0)),
    CHECK ((backoff_max_ms >= 0)),
    CHECK (((rate_count = 0) = (rate_period_ms = 0))),
    CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint))),
    CHECK ((dedup_window_ms >= 0)),
    CHECK ((default_ttl_ms >= 0)),
    CHECK ((dlq_max_age_ms >= '-1'::integer)),
    CHECK ((dlq_max_bytes >= '-1'::integer)),
    CHECK ((dlq_max_count >= '-1'::integer)),
    CHECK ((kind = ANY (ARRAY['queue'::text, 'subscription'::text]))),
    CHECK ((lock_duration_ms > 0)),
    CHECK ((max_delivery_count > 0)),
    CHECK ((max_in_flight >= 0)),
    CHECK ((ordering_mode = ANY (ARRAY['standard'::text, 'group_fifo'::text, 'strict_fifo'::text]))),
    PRIMARY KEY (name),
    CHECK (((rate_count >= 0) AND (rate_count <= 1000000))),
    CHECK (((rate_period_ms >= 0) AND (rate_period_ms <= '31622400000'::bigint))),
    CHECK ((rate_tokens >= 0)),
    CHECK (((rate_updated_at >= 0) AND (rate_updated_at <= '253402300799999'::bigint))),
    CHECK ((retain_completed_ms >= 0)),
    CHECK (((updated_at >= 0) AND (updated_at <= '253402300799999'::bigint)))
) WITH (fillfactor=50, autovacuum_vacuum_threshold=100);

CREATE TABLE mqlite_receive_attempts (
    queue text COLLATE "C" NOT NULL,
    attempt_id text COLLATE "C" NOT NULL,
    leases text COLLATE "C" NOT NULL,
    deleted text COLLATE "C",
    expires_at bigint NOT NULL,
    CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    PRIMARY KEY (queue, attempt_id),
    FOREIGN KEY (queue) REFERENCES mqlite_queues(name) ON DELETE CASCADE
) WITH (autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05, autovacuum_vacuum_cost_delay=0);

CREATE TABLE mqlite_settlement_receipts (
    message bigint NOT NULL,
    lock_token text COLLATE "C" NOT NULL,
    queue text COLLATE "C" NOT NULL,
    verb text COLLATE "C" NOT NULL,
    arguments text COLLATE "C" NOT NULL,
    expires_at bigint NOT NULL,
    CHECK (((expires_at >= 0) AND (expires_at <= '253402300799999'::bigint))),
    PRIMARY KEY (message, lock_token),
    CHECK ((verb = ANY (ARRAY['complete'::text, 'abandon'::text, 'reject'::text, 'defer'::text])))
) WITH (autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05, autovacuum_vacuum_cost_delay=0);

CREATE TABLE mqlite_subscriptions (
    subscription text COLLATE "C" NOT NULL,
    topic text COLLATE "C" NOT NULL,
    filter text COLLATE "C" NOT NULL DEFAULT ''::text,
    expression text COLLATE "C" NOT NULL DEFAULT ''::text,
    created_at bigint NOT NULL,
    CHECK (((created_at >= 0) AND (created_at <= '253402300799999'::bigint))),
    PRIMARY KEY (subscription),
    FOREIGN KEY (subscription) REFERENCES mqlite_queues(name) ON DELETE CASCADE
) WITH ();

CREATE UNIQUE INDEX mqlite_access_keys_digest_key ON public.mqlite_access_keys USING btree (digest);

CREATE UNIQUE INDEX mqlite_access_keys_pkey ON public.mqlite_access_keys USING btree (name);

CREATE INDEX mqlite_dedup_expiry ON public.mqlite_dedup USING btree (expires_at);

CREATE UNIQUE INDEX mqlite_dedup_pkey ON public.mqlite_dedup USING btree (queue, key);

CREATE INDEX mqlite_messages_active ON public.mqlite_messages USING btree (queue, blocked, priority DESC, id) INCLUDE (visible_at) WHERE (state = 'active'::text);

CREATE INDEX mqlite_messages_completed ON public.mqlite_messages USING btree (queue, finished_at, id) WHERE (state = 'completed'::text);

CREATE INDEX mqlite_messages_correlation_id ON public.mqlite_messages USING btree (correlation_id) WHERE (correlation_id IS NOT NULL);

CREATE INDEX mqlite_messages_dead ON public.mqlite_messages USING btree (queue, finished_at, id) WHERE (state = 'dead_lettered'::text);

CREATE INDEX mqlite_messages_deferred ON public.mqlite_messages USING btree (queue, id) WHERE (state = 'deferred'::text);

CREATE INDEX mqlite_messages_died ON public.mqlite_messages USING btree (finished_at, id) WHERE (state = 'dead_lettered'::text);

CREATE INDEX mqlite_messages_expiring ON public.mqlite_messages USING btree (expires_at) WHERE ((expires_at > 0) AND (state = ANY (ARRAY['active'::text, 'deferred'::text, 'scheduled'::text])));

CREATE INDEX mqlite_messages_group_id ON public.mqlite_messages USING btree (group_id) WHERE (group_id IS NOT NULL);

CREATE UNIQUE INDEX mqlite_messages_head ON public.mqlite_messages USING btree (queue, line) WHERE ((line IS NOT NULL) AND (NOT blocked) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])));

CREATE INDEX mqlite_messages_kept ON public.mqlite_messages USING btree (kept_until) WHERE (state = 'completed'::text);

CREATE INDEX mqlite_messages_locked ON public.mqlite_messages USING btree (queue, locked_until, id) WHERE (state = 'locked'::text);

CREATE INDEX mqlite_messages_message_id ON public.mqlite_messages USING btree (message_id) WHERE (message_id IS NOT NULL);

CREATE UNIQUE INDEX mqlite_messages_pkey ON public.mqlite_messages USING btree (id);

CREATE INDEX mqlite_messages_scheduled ON public.mqlite_messages USING btree (queue, visible_at, id) INCLUDE (delivery_count) WHERE (state = 'scheduled'::text);

CREATE INDEX mqlite_messages_subject ON public.mqlite_messages USING btree (subject) WHERE (subject IS NOT NULL);

CREATE UNIQUE INDEX mqlite_messages_unique_key ON public.mqlite_messages USING btree (queue, unique_key) WHERE ((unique_key IS NOT NULL) AND (state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])));

CREATE INDEX mqlite_messages_waiting ON public.mqlite_messages USING btree (queue, line, id) WHERE blocked;

CREATE UNIQUE INDEX mqlite_meta_pkey ON public.mqlite_meta USING btree (key);

CREATE UNIQUE INDEX mqlite_queues_pkey ON public.mqlite_queues USING btree (name);

CREATE INDEX mqlite_attempts_expiry ON public.mqlite_receive_attempts USING btree (expires_at);

CREATE UNIQUE INDEX mqlite_receive_attempts_pkey ON public.mqlite_receive_attempts USING btree (queue, attempt_id);

CREATE INDEX mqlite_receipts_expiry ON public.mqlite_settlement_receipts USING btree (expires_at);

CREATE UNIQUE INDEX mqlite_settlement_receipts_pkey ON public.mqlite_settlement_receipts USING btree (message, lock_token);

CREATE UNIQUE INDEX mqlite_subscriptions_pkey ON public.mqlite_subscriptions USING btree (subscription);

CREATE INDEX mqlite_subscriptions_topic ON public.mqlite_subscriptions USING btree (topic, subscription);

CREATE OR REPLACE FUNCTION public.mqlite_bucket(queue text, name text)
 RETURNS integer
 LANGUAGE sql
 IMMUTABLE
AS $function$
    SELECT (hashtextextended(queue || '/' || name, 0) & 1023)::integer
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_line_join()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = NEW.id
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
                          AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    RETURN NULL;
END
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_line_leave()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = OLD.queue AND line = OLD.line AND blocked);
    RETURN NULL;
END
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_line_return()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = true
     WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled')
       AND state IN ('active', 'scheduled')
       AND id > (SELECT min(id) FROM mqlite_messages
                  WHERE queue = NEW.queue AND line = NEW.line AND blocked);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = NEW.queue AND line = NEW.line AND blocked)
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
                          AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    RETURN NULL;
END
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_lines_in_use(ids bigint[])
 RETURNS SETOF bigint
 LANGUAGE plpgsql
 SET lock_timeout TO '250ms'
 SET enable_seqscan TO 'off'
AS $function$
BEGIN
    PERFORM mqlite_lock_line(queue, line) FROM mqlite_messages
      WHERE id = ANY (ids) ORDER BY mqlite_bucket(queue, line);
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
    WITH lines AS MATERIALIZED (SELECT id, queue, line FROM mqlite_messages WHERE id = ANY (ids))
    SELECT id FROM lines
     WHERE NOT pg_try_advisory_xact_lock(1836149761, mqlite_bucket(queue, line));
END
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_lock_line(queue text, line text)
 RETURNS void
 LANGUAGE sql
AS $function$
    SELECT pg_advisory_xact_lock(1836149761, mqlite_bucket(queue, line))
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_now()
 RETURNS bigint
 LANGUAGE sql
AS $function$
    SELECT coalesce(
        nullif(current_setting('mqlite.now', true), '')::bigint,
        floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$function$;

CREATE TRIGGER mqlite_line_finish AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.line IS NOT NULL) AND (NOT old.blocked) AND (old.state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])) AND (new.state = ANY (ARRAY['completed'::text, 'dead_lettered'::text])))) EXECUTE FUNCTION mqlite_line_leave();

CREATE TRIGGER mqlite_line_join AFTER INSERT ON public.mqlite_messages FOR EACH ROW WHEN (new.blocked) EXECUTE FUNCTION mqlite_line_join();

CREATE TRIGGER mqlite_line_leave AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.line IS NOT NULL) AND (NOT old.blocked) AND (old.state = ANY (ARRAY['active'::text, 'locked'::text, 'deferred'::text, 'scheduled'::text])))) EXECUTE FUNCTION mqlite_line_leave();

CREATE TRIGGER mqlite_line_return AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((new.line IS NOT NULL) AND ((new.blocked AND (old.state = ANY (ARRAY['completed'::text, 'dead_lettered'::text]))) OR ((NOT new.blocked) AND (old.state = ANY (ARRAY['locked'::text, 'deferred'::text])) AND (new.state = ANY (ARRAY['active'::text, 'scheduled'::text])))))) EXECUTE FUNCTION mqlite_line_return();

CREATE TABLE mqlite_celery (
    kind text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    member text COLLATE "C" NOT NULL DEFAULT ''::text,
    state text COLLATE "C",
    number bigint NOT NULL DEFAULT 0,
    total bigint,
    expires_at bigint,
    value text COLLATE "C",
    body bytea,
    PRIMARY KEY (kind, name, member)
) WITH (autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05);

CREATE INDEX mqlite_celery_due ON public.mqlite_celery USING btree (expires_at) WHERE (expires_at IS NOT NULL);

CREATE UNIQUE INDEX mqlite_celery_pkey ON public.mqlite_celery USING btree (kind, name, member);

CREATE OR REPLACE FUNCTION public.mqlite_celery_copied()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_celery_deleted()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_celery_died()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_celery_redriven()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_celery_sent()
 RETURNS trigger
 LANGUAGE plpgsql
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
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
$function$;

CREATE TRIGGER mqlite_celery_copied AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = 'dead_lettered'::text))) EXECUTE FUNCTION mqlite_celery_copied();

CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = ANY (ARRAY['active'::text, 'scheduled'::text, 'deferred'::text])))) EXECUTE FUNCTION mqlite_celery_deleted();

CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (new.state = 'dead_lettered'::text) AND (old.state <> 'dead_lettered'::text) AND (new.dead_letter_reason <> 'TaskFailed'::text))) EXECUTE FUNCTION mqlite_celery_died();

CREATE TRIGGER mqlite_celery_redriven AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = 'dead_lettered'::text))) EXECUTE FUNCTION mqlite_celery_redriven();

CREATE TRIGGER mqlite_celery_sent BEFORE INSERT ON public.mqlite_messages FOR EACH ROW WHEN ((new.content_type = 'application/vnd.django-mqlite.celery+json'::text)) EXECUTE FUNCTION mqlite_celery_sent();

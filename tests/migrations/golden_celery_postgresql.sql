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

CREATE OR REPLACE FUNCTION public.mqlite_celery_ended()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
BEGIN
    IF TG_OP = 'DELETE' THEN 
        INSERT INTO mqlite_celery (kind, name, state, number, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 'Deleted', OLD.id, 0,
                json_build_object('queue', OLD.queue, 'role', OLD.reply_to, 'error_class', OLD.error_class,
                       'description', OLD.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member)
            DO UPDATE SET state = excluded.state, value = excluded.value;
    ELSE 
        INSERT INTO mqlite_celery (kind, name, state, number, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), NEW.dead_letter_reason, OLD.id, 0,
                json_build_object('queue', OLD.queue, 'role', OLD.reply_to, 'error_class', NEW.error_class,
                       'description', NEW.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member)
            DO UPDATE SET state = excluded.state, value = excluded.value;
    END IF;
    RETURN NULL;
END
$function$;

CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (old.state = ANY (ARRAY['active'::text, 'scheduled'::text, 'deferred'::text])))) EXECUTE FUNCTION mqlite_celery_ended();

CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN (((old.content_type = 'application/vnd.django-mqlite.celery+json'::text) AND (new.state = 'dead_lettered'::text) AND (old.state <> 'dead_lettered'::text) AND (new.dead_letter_reason <> 'TaskFailed'::text))) EXECUTE FUNCTION mqlite_celery_ended();

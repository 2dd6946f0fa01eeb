CREATE TABLE mqlite_steps (
    run bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    position bigint NOT NULL DEFAULT 0,
    kind text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL,
    ordinal bigint NOT NULL DEFAULT 0,
    child bigint,
    unseen boolean NOT NULL DEFAULT false,
    redriven boolean NOT NULL DEFAULT false,
    started_at bigint NOT NULL,
    due bigint NOT NULL DEFAULT 0,
    finished_at bigint NOT NULL DEFAULT 0,
    value text COLLATE "C",
    PRIMARY KEY (run, name, "position")
) WITH (autovacuum_vacuum_threshold=1000, autovacuum_vacuum_scale_factor=0.01, autovacuum_analyze_threshold=1000, autovacuum_analyze_scale_factor=0.05);

CREATE INDEX mqlite_steps_child ON public.mqlite_steps USING btree (child) WHERE (child IS NOT NULL);

CREATE INDEX mqlite_steps_open ON public.mqlite_steps USING btree (((run + 0)), ((name || ''::text)), "position") WHERE ((state = 'open'::text) AND (kind = 'child'::text));

CREATE UNIQUE INDEX mqlite_steps_pkey ON public.mqlite_steps USING btree (run, name, "position");

CREATE INDEX mqlite_steps_unseen ON public.mqlite_steps USING btree (((run + 0))) WHERE unseen;

CREATE INDEX mqlite_steps_waiting ON public.mqlite_steps USING btree (((kind || ''::text)), ((run + 0))) WHERE (((kind || ''::text) = 'event'::text) OR (((state || ''::text) = 'open'::text) AND ((kind || ''::text) <> 'child'::text)));

CREATE OR REPLACE FUNCTION public.mqlite_steps_follow()
 RETURNS trigger
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_steps_suspend(run_id bigint, token text, step text, due_at bigint, knows_cancel boolean, now bigint)
 RETURNS text
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
 SET lock_timeout TO '5s'
AS $function$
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
$function$;

CREATE OR REPLACE FUNCTION public.mqlite_steps_wake(children bigint[], now bigint)
 RETURNS boolean
 LANGUAGE plpgsql
 SET plan_cache_mode TO 'force_generic_plan'
 SET jit TO 'off'
 SET enable_seqscan TO 'off'
 SET enable_bitmapscan TO 'off'
 SET enable_sort TO 'off'
 SET lock_timeout TO '5s'
AS $function$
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
$function$;

CREATE TRIGGER mqlite_steps_delete AFTER DELETE ON public.mqlite_messages FOR EACH ROW WHEN (((old.properties)::text ~~ '%"mqlite.workflow"%'::text)) EXECUTE FUNCTION mqlite_steps_follow();

CREATE TRIGGER mqlite_steps_update AFTER UPDATE OF state ON public.mqlite_messages FOR EACH ROW WHEN ((((new.state = 'dead_lettered'::text) <> (old.state = 'dead_lettered'::text)) OR ((new.state = 'completed'::text) AND (new.reply_to ~~ 'workflow:%'::text)))) EXECUTE FUNCTION mqlite_steps_follow();

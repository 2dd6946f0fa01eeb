CREATE TABLE mqlite_steps (
    run         INTEGER NOT NULL REFERENCES mqlite_messages (id) ON DELETE CASCADE
                        DEFERRABLE INITIALLY DEFERRED,
    name        TEXT    NOT NULL,
    position    INTEGER NOT NULL DEFAULT 0,
    kind        TEXT    NOT NULL,
    state       TEXT    NOT NULL,
    ordinal     INTEGER NOT NULL DEFAULT 0,
    child       INTEGER,
    unseen      INTEGER NOT NULL DEFAULT 0,
    redriven    INTEGER NOT NULL DEFAULT 0,
    started_at  INTEGER NOT NULL,
    due         INTEGER NOT NULL DEFAULT 0,
    finished_at INTEGER NOT NULL DEFAULT 0,
    value       TEXT,
    PRIMARY KEY (run, name, position)
) STRICT;

CREATE INDEX mqlite_steps_child ON mqlite_steps (child) WHERE child IS NOT NULL;

CREATE INDEX mqlite_steps_open ON mqlite_steps ((run + 0), (name || ''), position)
     WHERE state = 'open' AND kind = 'child';

CREATE INDEX mqlite_steps_unseen ON mqlite_steps ((run + 0)) WHERE unseen;

CREATE INDEX mqlite_steps_waiting ON mqlite_steps ((kind || ''), (run + 0))
     WHERE kind || '' = 'event' OR state || '' = 'open' AND kind || '' <> 'child';

CREATE TRIGGER mqlite_child_delete AFTER DELETE ON mqlite_messages
    WHEN OLD.reply_to LIKE 'workflow:%' AND OLD.state NOT IN ('completed', 'dead_lettered')
    BEGIN
        UPDATE mqlite_steps SET state = 'failed', value = '{"reason": "Deleted"}', unseen = 1
         WHERE child = OLD.id AND state = 'open';
    END;

CREATE TRIGGER mqlite_child_end AFTER UPDATE OF state ON mqlite_messages
    WHEN NEW.reply_to LIKE 'workflow:%' AND NEW.state IN ('completed', 'dead_lettered')
    BEGIN
        UPDATE mqlite_steps
           SET state = CASE NEW.state WHEN 'completed' THEN 'done' ELSE 'failed' END,
               value = CASE NEW.state WHEN 'completed' THEN NEW.result
                       ELSE json_object('reason', NEW.dead_letter_reason, 'class', NEW.error_class,
                                        'message', NEW.dead_letter_description) END,
               finished_at = NEW.finished_at, unseen = 1
         WHERE child = NEW.id AND state = 'open';
    END;

CREATE TRIGGER mqlite_run_discard AFTER UPDATE OF state ON mqlite_messages
    WHEN NEW.state = 'dead_lettered' AND NEW.dead_letter_reason = 'Discarded'
    BEGIN
        UPDATE mqlite_steps SET unseen = 1
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'gather' AND state = 'open';
    END;

CREATE TRIGGER mqlite_steps_redrive AFTER UPDATE OF state ON mqlite_messages
    WHEN OLD.state = 'dead_lettered' AND NEW.state IN ('active', 'scheduled')
    BEGIN
        UPDATE mqlite_steps SET state = 'open', value = NULL, finished_at = 0
         WHERE child = NEW.id
           AND EXISTS (SELECT 1 FROM mqlite_steps AS step
                        WHERE step.run = mqlite_steps.run AND step.name = mqlite_steps.name
                          AND step.position = 0 AND step.state = 'open');
        UPDATE mqlite_steps SET state = 'open', redriven = 1, finished_at = 0
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'gather'
           AND state IN ('open', 'failed')
           AND ordinal = (SELECT max(ordinal) FROM mqlite_steps WHERE unlikely(run = NEW.id));
        DELETE FROM mqlite_steps
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'step' AND state = 'failed'
           AND ordinal = (SELECT max(ordinal) FROM mqlite_steps WHERE unlikely(run = NEW.id));
    END;

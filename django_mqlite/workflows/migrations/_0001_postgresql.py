"""The table of steps and its triggers on PostgreSQL. They do the same as those on SQLite."""

from ...migrations._0005_postgresql import PINNED
from ._0001_sqlite import INDEXES

# A trigger deletes the steps of a run. The plans of a foreign key cannot be pinned: a connection
# that has cached them while the tables were small would scan a table for each row of a large batch.
TABLE = """
CREATE TABLE mqlite_steps (
    run         BIGINT  NOT NULL,
    name        TEXT    COLLATE "C" NOT NULL,
    position    BIGINT  NOT NULL DEFAULT 0,
    kind        TEXT    COLLATE "C" NOT NULL,
    state       TEXT    COLLATE "C" NOT NULL,
    ordinal     BIGINT  NOT NULL DEFAULT 0,
    child       BIGINT,
    unseen      BOOLEAN NOT NULL DEFAULT false,
    redriven    BOOLEAN NOT NULL DEFAULT false,
    started_at  BIGINT  NOT NULL,
    due         BIGINT  NOT NULL DEFAULT 0,
    finished_at BIGINT  NOT NULL DEFAULT 0,
    value       TEXT    COLLATE "C",
    PRIMARY KEY (run, name, position)
) WITH (autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0.01,
        autovacuum_analyze_threshold = 1000, autovacuum_analyze_scale_factor = 0.05)
"""

# FOR KEY SHARE waits for a run that is ending the step, and makes a later one wait for this
# redrive. It does not delay a discard of the run, which the sweep may be doing.
FUNCTION = f"""
CREATE FUNCTION mqlite_steps_follow() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    own mqlite_steps;
    last BIGINT;
BEGIN
    IF TG_OP = 'DELETE' THEN
        UPDATE mqlite_steps SET state = 'failed', value = '{{"reason": "Deleted"}}', unseen = true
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
    RETURN NULL;
END
$$
"""

TRIGGERS = [
    """
    CREATE TRIGGER mqlite_steps_update AFTER UPDATE OF state ON mqlite_messages FOR EACH ROW
      WHEN ((NEW.state = 'dead_lettered') <> (OLD.state = 'dead_lettered')
            OR NEW.state = 'completed' AND NEW.reply_to LIKE 'workflow:%')
    EXECUTE FUNCTION mqlite_steps_follow()
    """,
    """
    CREATE TRIGGER mqlite_steps_delete AFTER DELETE ON mqlite_messages FOR EACH ROW
      WHEN (OLD.properties::text LIKE '%"mqlite.workflow"%')
    EXECUTE FUNCTION mqlite_steps_follow()
    """,
]

CREATE = [TABLE, *INDEXES, FUNCTION, *TRIGGERS]

DROP = ["DROP FUNCTION mqlite_steps_follow CASCADE", "DROP TABLE mqlite_steps"]

"""Make the triggers independent of the search_path on PostgreSQL, as the core's 0008 does."""

from django.db import migrations

from django_mqlite.migrations._0005_postgresql import PINNED
from django_mqlite.migrations._0008_postgresql import ENTER_SCHEMA, LEAVE_SCHEMA
from django_mqlite.migrations._vendor_sql import RunBesideQueue

FOLLOW = f"""
CREATE OR REPLACE FUNCTION mqlite_steps_follow() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    own RECORD;
    last BIGINT;
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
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
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""


class Migration(migrations.Migration):
    dependencies = [("mqlite_workflows", "0001_initial")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": [], "postgresql": [FOLLOW]},
            reverse_sql={"sqlite": [], "postgresql": []},  # earlier code works with this version
        ),
    ]

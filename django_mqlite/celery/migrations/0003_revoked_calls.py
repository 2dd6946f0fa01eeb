"""Look up the revocation of a task in the statement that stores its message.

If the task is marked, `reply_to` makes the worker check the mark, and the message skips its delay.
A new call deletes a mark that is older than three hours, as Celery's worker would have.
"""

from django.db import migrations

from django_mqlite.migrations._0007_postgresql import LOCK
from django_mqlite.migrations._0008_postgresql import ENTER_SCHEMA, IS_RESTORE, LEAVE_SCHEMA
from django_mqlite.migrations._vendor_sql import RunBesideQueue

IS_TASK = "NEW.content_type = 'application/vnd.django-mqlite.celery+json'"
IS_NEW = "NEW.state IN ('active', 'scheduled') AND NEW.errors IS NULL"

MARK = """FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at"""

DELETE_OLD_MARK = f"""DELETE {MARK}
               AND NEW.reply_to IS NULL
               AND CASE kind WHEN 'revoked' THEN CAST(value AS BIGINT) END
                   < NEW.enqueued_at - 10800000"""

SQLITE = f"""
CREATE TRIGGER mqlite_celery_sent AFTER INSERT ON mqlite_messages
    WHEN {IS_TASK}
     AND {IS_NEW}
     AND EXISTS (SELECT 1 {MARK})
    BEGIN
        {DELETE_OLD_MARK};
        UPDATE mqlite_messages
           SET reply_to = coalesce(reply_to, 'celery:next'), visible_at = enqueued_at
         WHERE id = NEW.id AND EXISTS (SELECT 1 {MARK});
    END
"""

# A marked message is scheduled, so that the same statement cannot claim it: a worker does not
# check the mark of a message that it has handed over to itself.
FUNCTION = f"""
CREATE OR REPLACE FUNCTION mqlite_celery_sent() RETURNS trigger LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
    callers_path TEXT;
BEGIN
    IF {IS_RESTORE} OR NOT ({IS_NEW}) THEN
        RETURN NEW;
    END IF;
    {ENTER_SCHEMA};
    IF EXISTS (SELECT {MARK}) THEN
        {DELETE_OLD_MARK};
        IF NOT FOUND THEN
            NEW.reply_to := coalesce(NEW.reply_to, 'celery:next');
            NEW.state := 'scheduled';
            NEW.visible_at := NEW.enqueued_at;
        END IF;
    END IF;
    {LEAVE_SCHEMA};
    RETURN NEW;
END
$$
"""

LOCK_MESSAGES = LOCK.format("mqlite_messages IN SHARE ROW EXCLUSIVE MODE")

TRIGGER = f"""
CREATE TRIGGER mqlite_celery_sent BEFORE INSERT ON mqlite_messages FOR EACH ROW
WHEN ({IS_TASK}) EXECUTE FUNCTION mqlite_celery_sent()
"""


class Migration(migrations.Migration):
    dependencies = [("mqlite_celery", "0002_search_path")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": [SQLITE], "postgresql": [FUNCTION, LOCK_MESSAGES, TRIGGER]},
            reverse_sql={
                "sqlite": ["DROP TRIGGER mqlite_celery_sent"],
                "postgresql": ["DROP FUNCTION mqlite_celery_sent CASCADE"],
            },
        ),
    ]

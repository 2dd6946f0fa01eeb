"""Suspend a run, and wake it after its children, in one round trip each on PostgreSQL.

These are functions because a check must see what was committed before a lock was granted, which
takes two statements. No table is changed or locked.
"""

from django.db import migrations

from django_mqlite.migrations._0005_postgresql import PINNED
from django_mqlite.migrations._vendor_sql import RunBesideQueue

OPEN_CHILD = """(SELECT c.position FROM mqlite_steps AS c
                 WHERE c.state = 'open' AND c.kind = 'child'
                   AND c.run + 0 = s.run AND c.name || '' = s.name
                 ORDER BY c.position DESC LIMIT 1)"""

SUSPEND = f"""
CREATE OR REPLACE FUNCTION mqlite_steps_suspend(
    run_id BIGINT, token TEXT, step TEXT, due_at BIGINT, knows_cancel BOOLEAN, now BIGINT)
RETURNS TEXT LANGUAGE plpgsql
{PINNED} SET lock_timeout = '5s' AS $$
DECLARE
    new_state TEXT := CASE due_at WHEN 0 THEN 'deferred' ELSE 'scheduled' END;
BEGIN
    PERFORM mqlite_lock_line(queue, line) FROM mqlite_messages
      WHERE id = run_id AND line IS NOT NULL;
    PERFORM FROM mqlite_messages WHERE id = run_id FOR NO KEY UPDATE;
    now := coalesce(nullif(now, 0), mqlite_now());
    IF due_at BETWEEN 1 AND now OR (
        SELECT CASE s.kind WHEN 'gather' THEN s.state = 'open' AND {OPEN_CHILD} IS NULL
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
$$
"""

# A run in use is left to the sweep. So are the rows of a run that is not woken.
WAKE = f"""
CREATE OR REPLACE FUNCTION mqlite_steps_wake(children BIGINT[], now BIGINT)
RETURNS BOOLEAN LANGUAGE plpgsql
{PINNED} SET lock_timeout = '5s' AS $$
DECLARE
    run_id BIGINT;
BEGIN
    FOR run_id IN
        SELECT s.run
          FROM (SELECT DISTINCT run, name
                  FROM (SELECT run, name FROM mqlite_steps WHERE child = ANY (children) OFFSET 0)
                       AS given OFFSET 0) AS s
         WHERE {OPEN_CHILD} IS NULL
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
$$
"""


class Migration(migrations.Migration):
    dependencies = [("mqlite_workflows", "0003_waiting_runs")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": [], "postgresql": [SUSPEND, WAKE]},
            reverse_sql={
                "sqlite": [],
                "postgresql": ["DROP FUNCTION mqlite_steps_suspend, mqlite_steps_wake"],
            },
        ),
    ]

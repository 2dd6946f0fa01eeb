"""Make the triggers independent of the search_path on PostgreSQL, as the core's 0008 does."""

from django.db import migrations

from django_mqlite.migrations._0005_postgresql import PINNED
from django_mqlite.migrations._0008_postgresql import ENTER_SCHEMA, LEAVE_SCHEMA
from django_mqlite.migrations._vendor_sql import RunBesideQueue

FORGET_END = """DELETE FROM mqlite_celery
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
              AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL)"""

COPIED = f"""
CREATE OR REPLACE FUNCTION mqlite_celery_copied() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
    {FORGET_END};
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

DELETED = f"""
CREATE OR REPLACE FUNCTION mqlite_celery_deleted() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
    INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
    VALUES ('ended', CAST(OLD.id AS TEXT), 0,
            json_build_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                   'role', OLD.reply_to, 'reason', 'Deleted', 'error_class', OLD.error_class,
                   'description', OLD.dead_letter_description), OLD.body)
        ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

DIED = f"""
CREATE OR REPLACE FUNCTION mqlite_celery_died() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
    INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
    VALUES ('ended', CAST(OLD.id AS TEXT), 0,
            json_build_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                   'role', OLD.reply_to, 'reason', NEW.dead_letter_reason,
                   'error_class', NEW.error_class, 'description', NEW.dead_letter_description),
            OLD.body)
        ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""

REDRIVEN = f"""
CREATE OR REPLACE FUNCTION mqlite_celery_redriven() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
DECLARE
    callers_path TEXT;
BEGIN
    {ENTER_SCHEMA};
    {FORGET_END};
    {LEAVE_SCHEMA};
    RETURN NULL;
END
$$
"""


class Migration(migrations.Migration):
    dependencies = [("mqlite_celery", "0001_initial")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": [], "postgresql": [COPIED, DELETED, DIED, REDRIVEN]},
            reverse_sql={"sqlite": [], "postgresql": []},  # earlier code works with this version
        ),
    ]

"""Advance the sequence on a subscriber, because logical replication copies only the rows.

Without this, the first messages after a switchover would overtake those that wait in their group.
"""

from django.db import migrations

from ._vendor_sql import RunVendorSQL

# Replication runs with an empty search_path. An error would stop it, so a role that lacks the
# privileges leaves the sequence to the check in transactions/ids.py.
FOLLOW_ID = """
CREATE OR REPLACE FUNCTION mqlite_follow_id() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ids REGCLASS := pg_get_serial_sequence(
        quote_ident(TG_TABLE_SCHEMA) || '.mqlite_messages', 'id');
BEGIN
    IF has_sequence_privilege(ids, 'SELECT') AND has_sequence_privilege(ids, 'UPDATE') THEN
        EXECUTE 'SELECT setval($1, $2) FROM ' || ids::text
                || ' WHERE last_value - (NOT is_called)::int < $2' USING ids, NEW.id;
    END IF;
    RETURN NEW;
END
$$
"""

# A replica trigger costs an enqueue nothing. The condition is for ENABLE TRIGGER ALL, which makes
# it an ordinary trigger.
TRIGGER = """
CREATE OR REPLACE TRIGGER mqlite_follow_id BEFORE INSERT ON mqlite_messages FOR EACH ROW
    WHEN (current_setting('session_replication_role') = 'replica')
    EXECUTE FUNCTION mqlite_follow_id()
"""

ONLY_ON_SUBSCRIBERS = "ALTER TABLE mqlite_messages ENABLE REPLICA TRIGGER mqlite_follow_id"


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0009_hand_overs")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": [], "postgresql": [FOLLOW_ID, TRIGGER, ONLY_ON_SUBSCRIBERS]},
            reverse_sql={
                "sqlite": [],
                "postgresql": ["DROP FUNCTION IF EXISTS mqlite_follow_id() CASCADE"],
            },
        ),
    ]

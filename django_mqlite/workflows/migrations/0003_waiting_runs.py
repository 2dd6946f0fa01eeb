"""Index the open steps and the events, for the lists of waiting runs."""

from django.db import migrations

from django_mqlite.migrations._vendor_sql import RunBesideQueue

# The expressions keep the statements of workers from choosing this index.
CREATE = """
CREATE INDEX IF NOT EXISTS mqlite_steps_waiting ON mqlite_steps ((kind || ''), (run + 0))
     WHERE kind || '' = 'event' OR state || '' = 'open' AND kind || '' <> 'child'
"""
DROP = "DROP INDEX IF EXISTS mqlite_steps_waiting"


class Migration(migrations.Migration):
    dependencies = [("mqlite_workflows", "0002_search_path")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": [CREATE], "postgresql": [CREATE]},
            reverse_sql={"sqlite": [DROP], "postgresql": [DROP]},
        ),
    ]

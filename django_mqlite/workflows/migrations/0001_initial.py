"""The table of steps, and the triggers on messages that keep it current."""

from typing import Any

from django.db import migrations, models

from ...fields import EpochMillisecondsField
from ...migrations._vendor_sql import RunVendorSQL
from . import _0001_postgresql, _0001_sqlite


class RunBesideQueue(RunVendorSQL):
    """Run in the database of the queue, even if the project's routers know only the core."""

    def database_forwards(self, app_label: str, *args: Any, **options: Any) -> None:
        super().database_forwards("django_mqlite", *args, **options)

    def database_backwards(self, app_label: str, *args: Any, **options: Any) -> None:
        super().database_backwards("django_mqlite", *args, **options)


STEP = migrations.CreateModel(
    name="Step",
    fields=[
        ("pk", models.CompositePrimaryKey("run", "name", "position", serialize=False)),
        ("run", models.BigIntegerField()),
        ("name", models.TextField()),
        ("position", models.BigIntegerField(default=0)),
        ("kind", models.TextField()),
        ("state", models.TextField()),
        ("ordinal", models.BigIntegerField(default=0)),
        ("child", models.BigIntegerField(null=True)),
        ("unseen", models.BooleanField(default=False)),
        ("redriven", models.BooleanField(default=False)),
        ("started_at", EpochMillisecondsField()),
        ("due", EpochMillisecondsField()),
        ("finished_at", EpochMillisecondsField()),
        ("value", models.TextField(null=True)),
    ],
    options={"db_table": "mqlite_steps", "default_permissions": ()},
)


class Migration(migrations.Migration):
    initial = True
    dependencies = [("django_mqlite", "0005_one_round_trip")]
    operations = [
        RunBesideQueue(
            sql={"sqlite": _0001_sqlite.CREATE, "postgresql": _0001_postgresql.CREATE},
            reverse_sql={"sqlite": _0001_sqlite.DROP, "postgresql": _0001_postgresql.DROP},
            state_operations=[STEP],
        ),
    ]

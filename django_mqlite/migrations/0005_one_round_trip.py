"""Enqueue, and complete and claim, in one round trip each on PostgreSQL. No table changes."""

from django.db import migrations

from . import _0005_postgresql
from ._vendor_sql import RunVendorSQL


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0004_task_permissions")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": [], "postgresql": _0005_postgresql.FUNCTIONS},
            reverse_sql={"sqlite": [], "postgresql": _0005_postgresql.DROP},
        ),
    ]

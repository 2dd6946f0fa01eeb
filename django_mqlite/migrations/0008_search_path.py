"""Make the triggers independent of the search_path on PostgreSQL. No table is changed or locked."""

from django.db import migrations

from . import _0008_postgresql
from ._vendor_sql import RunVendorSQL


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0007_turns")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": [], "postgresql": _0008_postgresql.FUNCTIONS},
            reverse_sql={"sqlite": [], "postgresql": _0008_postgresql.PREVIOUS},
        ),
    ]

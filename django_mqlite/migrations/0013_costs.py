"""Add the cost of a message, and let keys have their own limits. No row is rewritten."""

from django.db import migrations, models

from . import _0013_postgresql, _0013_sqlite
from ._vendor_sql import RunVendorSQL

COST = models.BigIntegerField(default=1, verbose_name="cost")


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0012_quotas")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": _0013_sqlite.MESSAGES, "postgresql": _0013_postgresql.MESSAGES},
            reverse_sql={
                "sqlite": _0013_sqlite.DROP_MESSAGES,
                "postgresql": _0013_postgresql.DROP_MESSAGES,
            },
            state_operations=[migrations.AddField("message", "cost", COST)],
        ),
    ]

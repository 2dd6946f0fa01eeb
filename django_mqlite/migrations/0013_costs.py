"""Add the cost of a message, and let keys have their own limits. No row is rewritten."""

from django.db import migrations, models

from . import _0013_postgresql, _0013_sqlite
from ._0013_going_back import AddQuotas

COST = models.BigIntegerField(default=1, verbose_name="cost")


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0012_quotas")]
    operations = [
        AddQuotas(
            sql={"sqlite": _0013_sqlite.MESSAGES, "postgresql": _0013_postgresql.MESSAGES},
            reverse_sql={
                "sqlite": _0013_sqlite.DROP_MESSAGES,
                "postgresql": _0013_postgresql.DROP_MESSAGES,
            },
            state_operations=[migrations.AddField("message", "cost", COST)],
        ),
    ]

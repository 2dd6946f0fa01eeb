"""Add the queue's columns for several rates, cost rates, sliding periods and pauses with an end.

The messages table has a migration of its own: one transaction that locks both tables could
deadlock with running workers on PostgreSQL.
"""

from typing import Any

from django.db import migrations, models

from django_mqlite.fields import EpochMillisecondsField

from . import _0013_postgresql, _0013_sqlite
from ._0013_going_back import AddQuotas

TEXTS = {
    "more_rates": "further rates",
    "cost_rates": "cost rates",
    "more_key_rates": "further rates per key",
    "key_cost_rates": "cost rates per key",
    "starts": "recent starts",
}

FIELDS: dict[str, Any] = {
    **{
        name: models.TextField(default="", blank=True, verbose_name=label)
        for name, label in TEXTS.items()
    },
    "paused_until": EpochMillisecondsField(verbose_name="paused until"),
    "next_resume_at": EpochMillisecondsField(verbose_name="next end of a pause"),
    "has_key_rules": models.BooleanField(
        default=False, verbose_name="has paused or configured keys"
    ),
    "backfill_from": models.BigIntegerField(default=0, verbose_name="backfill from"),
}


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0011_permissions")]
    operations = [
        AddQuotas(
            sql={"sqlite": _0013_sqlite.QUEUES, "postgresql": _0013_postgresql.QUEUES},
            reverse_sql={
                "sqlite": _0013_sqlite.DROP_QUEUES,
                "postgresql": _0013_postgresql.DROP_QUEUES,
            },
            state_operations=[migrations.AddField("queue", *field) for field in FIELDS.items()],
        ),
    ]

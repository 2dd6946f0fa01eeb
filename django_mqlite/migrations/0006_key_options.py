"""Add the queue options for limits per key and for fairness.

The messages table has a migration of its own: one transaction that locks both tables could
deadlock with running workers on PostgreSQL.
"""

from typing import Any

from django.core.validators import MinValueValidator
from django.db import migrations, models

from django_mqlite.fields import MillisecondsField

from . import _0007_postgresql, _0007_sqlite
from ._vendor_sql import RunVendorSQL

FIELDS: dict[str, Any] = {
    "max_in_flight_per_key": models.BigIntegerField(
        default=0,
        validators=[MinValueValidator(0)],
        help_text="0 means unlimited.",
        verbose_name="maximum in flight per key",
    ),
    "key_rate_count": models.BigIntegerField(default=0, verbose_name="rate per key: deliveries"),
    "key_rate_period_ms": MillisecondsField(default=0, verbose_name="rate per key: period"),
    "fair": models.BooleanField(default=False, verbose_name="fair"),
    "last_turn": models.BigIntegerField(default=1, verbose_name="last turn"),
}


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0005_one_round_trip")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": _0007_sqlite.QUEUES, "postgresql": _0007_postgresql.QUEUES},
            reverse_sql={
                "sqlite": _0007_sqlite.DROP_QUEUES,
                "postgresql": _0007_postgresql.DROP_QUEUES,
            },
            state_operations=[migrations.AddField("queue", *field) for field in FIELDS.items()],
        ),
    ]

"""Add limit keys, turns and debouncing to the messages. No row is rewritten."""

from typing import Any

from django.db import migrations, models

from django_mqlite.fields import EpochMillisecondsField

from . import _0007_postgresql, _0007_sqlite
from ._vendor_sql import RunVendorSQL

FIELDS: dict[str, Any] = {
    "limit_key": models.TextField(null=True, verbose_name="limit key"),
    "turn": models.BigIntegerField(null=True, verbose_name="turn"),
    "debounce_until": EpochMillisecondsField(verbose_name="debounced until"),
}


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0006_key_options")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": _0007_sqlite.MESSAGES, "postgresql": _0007_postgresql.MESSAGES},
            reverse_sql={
                "sqlite": _0007_sqlite.DROP_MESSAGES,
                "postgresql": _0007_postgresql.DROP_MESSAGES,
            },
            state_operations=[migrations.AddField("message", *field) for field in FIELDS.items()],
        ),
    ]

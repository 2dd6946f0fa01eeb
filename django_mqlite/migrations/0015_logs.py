"""Add the logs of a message's attempts. No row is rewritten."""

from django.db import migrations

from django_mqlite.fields import DocumentField

from ._0013_going_back import AddQuotas
from ._0015_logs import ADD, DROP

LOG = DocumentField(null=True, editable=False, verbose_name="log")


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0014_lists")]
    operations = [
        AddQuotas(  # which refuses to go back before any part of format 6 is undone
            sql=ADD,
            reverse_sql=DROP,
            state_operations=[migrations.AddField("message", "log", LOG)],
        ),
    ]

"""Add the model behind the admin's Tasks page, for its permissions. No table changes."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0003_exact_locks")]
    operations = [
        migrations.CreateModel(
            name="Task",
            fields=[],
            options={
                "verbose_name": "task",
                "verbose_name_plural": "tasks",
                "permissions": [("run_task", "Can run tasks with any arguments")],
                "proxy": True,
                "default_permissions": ["view"],
                "indexes": [],
                "constraints": [],
            },
            bases=("django_mqlite.metaentry",),
        ),
    ]

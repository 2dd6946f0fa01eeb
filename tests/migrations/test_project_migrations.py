"""A migration of the project uses the queue before the package's later migrations have run."""

import sys

import pytest
from django.core.management import call_command
from django.db import connection

from django_mqlite.models import Message
from tests.support.schema import golden, schema_of

MIGRATION = """
from django.db import migrations

from django_mqlite import enqueue_many, publish
from django_mqlite.models import Message, Queue, Subscription


def fill(apps, schema_editor):
    {first}
    Queue.objects.create_queue("jobs")
    Queue.objects.configure("jobs", ordering_mode="group_fifo")
    Subscription.objects.subscribe("orders", "stock")
    enqueue_many("jobs", [1, 2], group_id="g")
    publish("orders", 3, unique_key="k")


def pause(apps, schema_editor):
    Queue.objects.get(name="jobs").pause()


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0001_initial")]
    operations = [migrations.RunPython(fill, pause)]
"""


@pytest.fixture
def accounts(request, transactional_db, settings, tmp_path, monkeypatch):
    """An app whose label sorts before the package's, and a database without the queue."""
    directory = tmp_path / "accounts" / "migrations"
    directory.mkdir(parents=True)
    for package in (directory, directory.parent):
        (package / "__init__.py").touch()
    (directory / "0001_fill.py").write_text(MIGRATION.format(first=getattr(request, "param", "")))
    monkeypatch.syspath_prepend(tmp_path)
    call_command("migrate", "django_mqlite", "zero", verbosity=0)
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "accounts"]
    yield
    call_command("migrate", "accounts", "zero", verbosity=0)
    for app in ("django_mqlite", "mqlite_workflows", "mqlite_celery"):
        call_command("migrate", app, verbosity=0)
    for name in [name for name in sys.modules if name.partition(".")[0] == "accounts"]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("accounts", "target"),
    [("", ()), ("list(Message.objects.iterator())", ("accounts",))],
    ids=["all apps, an operation first", "its own app, a query first"],
    indirect=["accounts"],
)
def test_early_migration_of_the_project_can_use_the_queue(accounts, target):
    call_command("migrate", *target, verbosity=0)
    call_command("migrate", verbosity=0)

    rows = Message.objects.order_by("pk").values_list("queue", "blocked")
    assert list(rows) == [("jobs", False), ("jobs", True), ("stock", False)]
    assert schema_of(connection) == golden(connection).read_text(encoding="utf-8")


def test_early_migration_of_the_project_can_use_the_queue_in_reverse(accounts):
    call_command("migrate", verbosity=0)

    call_command("migrate", "django_mqlite", "zero", verbosity=0)

    assert "mqlite_messages" not in connection.introspection.table_names()

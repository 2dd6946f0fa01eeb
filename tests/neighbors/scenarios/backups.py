"""django-dbbackup's commands, called by a process that uses the database."""

from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction

from django_mqlite.sqlite3.restores import has_stale_wal
from django_mqlite.transactions.schema_check import schema_differences
from tests.neighbors.shop.models import Order
from tests.neighbors.shop.tasks import order_atomically

from .common import wait_for_worker


def back_up():
    call_command("dbbackup", output_path="backup")


def restore():
    call_command("dbrestore", input_path="backup", interactive=False)


def names():
    return sorted(Order.objects.values_list("name", flat=True))


def finish_tasks():
    call_command("mqlite", "resume", "default")
    wait_for_worker()


def run():
    call_command("mqlite", "pause", "default")
    Order.objects.create(name="earlier")
    order_atomically.enqueue("task")
    with transaction.atomic():  # as in a view with ATOMIC_REQUESTS
        back_up()
    Order.objects.create(name="later")
    finish_tasks()

    restore()

    assert names() == ["earlier"]
    finish_tasks()
    assert names() == ["earlier", "task"]
    assert schema_differences(connection) == []


def refuse_restores():
    back_up()
    Path("copy").write_bytes(Path("backup").read_bytes())
    Path("copy-wal").write_bytes(b"of a killed worker")
    assert has_stale_wal(Path("copy").resolve(), connection.Database)
    Order.objects.create(name="later")

    writer = connection.copy()
    writer.cursor().execute("BEGIN IMMEDIATE")
    with pytest.raises(CommandError, match="locked"):
        restore()
    writer.close()
    for content in (b"", b"[]", Path("backup").read_bytes()[:10_000]):
        Path("backup").write_bytes(content)
        with pytest.raises(CommandError, match=r"not a SQLite file|malformed"):
            restore()

    assert names() == ["later"]

"""A file of format 1 can be upgraded and then moved to PostgreSQL."""

import io
import sqlite3
from contextlib import closing

import pytest
from django.core.management import CommandError, call_command

from django_mqlite import DuplicateConflict
from django_mqlite.extensions import extensions, optional_apps
from django_mqlite.models import Message, Queue
from tests.releases.releases import DIRECTORY, FORMAT_1
from tests.support import engines
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.postgresql_only("moves to PostgreSQL"), pytest.mark.rule("11.5")]


@pytest.fixture
def source(database, tmp_path, monkeypatch):
    """A file of format 1 at the alias `old`, of a project without optional apps."""
    for label in optional_apps():
        monkeypatch.delitem(extensions, label)
    name = str(tmp_path / "old.sqlite3")
    with closing(sqlite3.connect(name)) as driver:
        driver.executescript((DIRECTORY / FORMAT_1 / "sqlite.sql").read_text(encoding="utf-8"))
    database.rows("DELETE FROM mqlite_queues")
    with engines.database("old", name):
        yield


def move():
    call_command("mqlite", "move", "--from=old", f"--to={ALIAS}", stdout=io.StringIO())


def test_move_says_to_run_migrate_first(source):
    with pytest.raises(CommandError, match=r"run `manage.py migrate django_mqlite --database old`"):
        move()


def test_keys_of_format_1_find_duplicates_after_a_move(source, clock):
    call_command("migrate", "django_mqlite", database="old", verbosity=0)
    move()
    enqueue = Message.objects.db_manager(ALIAS).enqueue

    repeats = [enqueue("once", {"order": 1}), enqueue("once", {"order": 2}, message_id="order-2")]

    assert [(message.duplicate, message.pk) for message in repeats] == [(True, 5), (True, 6)]
    with pytest.raises(DuplicateConflict):
        enqueue("once", {"order": 4}, message_id="order-2")
    clock.advance(3_600)
    assert not enqueue("once", {"order": 1}).duplicate


def test_costs_limits_and_pauses_hold_after_a_move(source, clock):
    call_command("migrate", "django_mqlite", database="old", verbosity=0)
    queues, old = Queue.objects.db_manager("old"), Message.objects.db_manager("old")
    queues.create_queue("embed", cost_rate="100/h").pause(key="b", until="2h")
    queues.configure_key("embed", "a", max_in_flight=1)
    _, *ids = (old.enqueue("embed", None, limit_key=key, cost=60).pk for key in "aab")
    old.claim("embed")[0].complete()

    move()

    claimed = []
    for _ in range(3):
        messages = Message.objects.db_manager(ALIAS).claim("embed", limit=9, lock_duration="1d")
        claimed.append([message.pk for message in messages])
        clock.advance(3_600)
    assert claimed == [[], ids[:1], ids[1:]]
    assert Queue.objects.db_manager(ALIAS).key_state("embed", "a").own.max_in_flight == 1

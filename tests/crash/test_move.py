"""`mqlite move` copies the whole queue from SQLite to PostgreSQL, also if it is killed."""

import random
import shlex

import pytest
from django.apps import apps
from django.core.management import CommandError, call_command

from django_mqlite.exceptions import NotPossible
from django_mqlite.extensions import extensions, optional_apps
from django_mqlite.management.cli import SUBCOMMANDS
from django_mqlite.models import AccessKey, DeadLetter, Message, Queue, Schedule, Subscription
from django_mqlite.operations.move import Move
from django_mqlite.operations.store import move as store
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.lookup import newest_id
from django_mqlite.types import Completion
from tests.integration.mqlite_command.calls import mqlite
from tests.support import engines
from tests.support.engines import execute
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.postgresql_only("moves to PostgreSQL"),
    pytest.mark.rule("25.4"),
]

OLD = "old"
old, new = Message.objects.db_manager(OLD), Message.objects.db_manager(ALIAS)


@pytest.fixture(autouse=True)
def source(database, tmp_path, monkeypatch):
    """A SQLite database with the queue `jobs`, without optional apps. Batches have two rows."""
    for label in optional_apps():
        monkeypatch.delitem(extensions, label)
    monkeypatch.setattr(store, "BATCH_ROWS", 2)
    database.rows("DELETE FROM mqlite_queues WHERE name <> 'jobs'")
    with engines.database(OLD, str(tmp_path / "old.sqlite3")) as connection:
        call_command("migrate", "django_mqlite", database=OLD, verbosity=0)
        Queue.objects.db_manager(OLD).create_queue("jobs", lock_duration=600, retain_completed=600)
        yield connection


def move():
    return mqlite("move", "--from", OLD, "--to", ALIAS)


def contents(alias):
    models = apps.get_app_config("django_mqlite").get_models()
    return {
        model._meta.db_table: list(model._base_manager.using(alias).order_by("pk").values())
        for model in models
        if not model._meta.proxy
    }


def claimed(**options):
    old.enqueue("jobs", bytes(range(256)), properties={"b": "\0", "a": "ü\t\\"}, **options)
    return old.claim("jobs")[0]


def interrupt_after(rows):
    def on_progress(copied):
        if copied >= rows:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        Move(OLD, ALIAS).run(on_progress)


def test_every_row_arrives_and_the_source_is_unchanged():
    completed = claimed()
    settle_message(old.database, completed, Completion(result='{"z": 1.10, "a": 1e400}'))
    claimed().reject("Broken", "a\nb", error=KeyError("template\0"))
    claimed().abandon(delay=600, error="later")
    claimed(unique_key="one").defer()
    Subscription.objects.db_manager(OLD).subscribe("prices", "Stock", dedup_window=600)
    old.publish("prices", b"", message_id="once")
    (held,) = old.claim("Stock", attempt_id="attempt")
    held.set_progress(0.5)
    secret = AccessKey.objects.db_manager(OLD).create_key("moved", send=["*"]).secret
    Schedule.objects.db_manager(OLD).create_schedule("created", every=60, queue="jobs")
    before = contents(OLD)

    assert "mqlite_messages: 5" in move()

    assert {table for table, rows in before.items() if rows} == set(store.KEYS)
    assert contents(ALIAS) == contents(OLD) == before
    assert new.publish("prices", b"", message_id="once")[0].duplicate
    assert new.claim("Stock", attempt_id="attempt")[0].lease == held.lease
    assert new.settle_leases([completed.lease, held.lease], Completion()) == [True, True]
    assert AccessKey.objects.db_manager(ALIAS).authenticate(secret).name == "moved"
    assert Schedule.objects.db_manager(ALIAS).status("created").definition == "every 60 s"


def test_moved_table_still_follows_replicated_ids(database):
    claimed()
    move()

    with database.transaction():
        database.rows("SET LOCAL session_replication_role = replica")
        database.rows(
            "INSERT INTO mqlite_messages (id, queue, enqueued_at, body) VALUES (70, 'jobs', 1, '')"
        )

    assert newest_id(new.database) == 70


def test_group_keeps_a_head_that_is_not_its_first_message():
    first = claimed(group_id="g")
    first.reject("Broken")
    old.enqueue("jobs", None, delay=600)
    head = claimed(group_id="g")
    DeadLetter.objects.db_manager(OLD).redrive([first.pk])

    move()

    assert new.claim("jobs") == []
    new.settle_leases([head.lease], Completion())
    assert [message.pk for message in new.claim("jobs")] == [first.pk]


@pytest.mark.parametrize("deleted", [0, 3])
def test_ids_of_deleted_messages_are_not_used_again(deleted):
    old.enqueue_many("jobs", range(deleted))
    old.claim_and_delete("jobs", limit=3)

    move()

    assert new.enqueue("jobs", None).pk == deleted + 1


def test_killed_move_continues_where_it_stopped(database, source):
    old.enqueue_many("jobs", range(2_500), group_id="g")
    database.rows(
        "ALTER TABLE mqlite_messages ADD CHECK"
        " (CASE WHEN id = 1500 THEN pg_advisory_xact_lock(1)::text = '' END)"
    )
    database.rows("SELECT pg_advisory_lock(1)")
    command = shlex.split(SUBCOMMANDS["move"].example)
    variables = {"MQLITE_TEST_MOVE_FROM": source.settings_dict["NAME"]}
    waiting = (
        "SELECT 1 FROM pg_stat_activity"
        " WHERE datname = current_database() AND wait_event = 'advisory'"
    )
    versions = "SELECT xmin FROM mqlite_messages ORDER BY id"

    process = database.run(*command, **variables)
    wait_until(lambda: database.rows(waiting), "the second batch")
    process.kill()
    database.rows("SELECT pg_advisory_unlock(1)")
    copied = database.rows(versions)
    assert database.run(*command, **variables).ended_well()

    assert database.rows(versions)[:1_000] == copied
    assert contents(ALIAS) == contents(OLD)


@pytest.mark.parametrize("handled", [1, 6])
def test_resumed_move_follows_changes_of_the_source(handled):
    old.enqueue_many("jobs", range(5), group_id="g")
    interrupt_after(5)
    old.enqueue("jobs", None, group_id="g")
    old.claim_and_delete("jobs", limit=handled)

    move()

    assert contents(ALIAS) == contents(OLD)


def test_finished_move_is_verified_again_until_the_target_is_used():
    old.enqueue("jobs", None)
    assert move() == move()

    new.claim_and_delete("jobs")

    with pytest.raises(CommandError, match="an earlier move has finished"):
        move()


@pytest.mark.parametrize("is_resumed", [False, True])
def test_message_of_the_target_is_never_overwritten(is_resumed):
    old.enqueue_many("jobs", range(5))
    if is_resumed:
        interrupt_after(3)
    own = new.enqueue("jobs", "own")

    with pytest.raises(CommandError, match="cannot be merged"):
        move()

    assert new.get(pk=own.pk).data == "own"


def test_message_that_arrives_in_the_target_during_the_move_is_kept():
    old.enqueue_many("jobs", range(5))

    with pytest.raises(NotPossible, match="cannot be merged"):
        Move(OLD, ALIAS).run(lambda rows: rows == 3 and new.enqueue("jobs", "own"))

    assert new.get(pk=6).data == "own"


@pytest.mark.parametrize(
    "command",
    ["runworker", "runreaper", "runbroker --open", "mqlite enqueue jobs 1", "mqlite doctor"],
)
def test_unfinished_target_cannot_be_used(database, command):
    old.enqueue_many("jobs", range(5))
    interrupt_after(3)

    process = database.run(*command.split())

    assert process.exit_code() == 1
    assert "Run `manage.py mqlite move` again" in process.output
    assert "Traceback" not in process.output


def test_copy_that_differs_is_reported(database):
    old.enqueue("jobs", None)

    with pytest.raises(NotPossible, match="copy of mqlite_messages differs"):
        Move(OLD, ALIAS).run(lambda rows: database.rows("UPDATE mqlite_messages SET priority = 1"))


@pytest.mark.parametrize(
    "change",
    [
        "subject = 'a' || char(0)",
        """errors = '["\\u0000"]'""",
        f"subject = '{random.Random(0).randbytes(4_000).hex()}'",
    ],
    ids=["NUL", "NUL in JSON", "too long for an index"],
)
def test_value_that_postgresql_cannot_store_is_named(source, change):
    old.enqueue_many("jobs", range(5))
    execute(source, f"UPDATE mqlite_messages SET {change} WHERE id = 4")

    with pytest.raises(CommandError, match="cannot store row 4 of mqlite_messages"):
        move()


OBSTACLES = {
    "stop all workers": lambda database: (
        database.start("--queues=jobs"),
        database.wait_registered(1),
    ),
    "'extra' is in its table mqlite_queues": lambda database: database.queue("extra"),
    "'runtime-schedule:extra' is in its table": lambda database: database.rows(
        "INSERT INTO mqlite_meta VALUES ('runtime-schedule:extra', '', 0)"
    ),
    "migrate django_mqlite --database worker": lambda database: database.rows(
        "DROP TABLE mqlite_meta"
    ),
    "mqlite_messages_head is missing": lambda database: database.rows(
        "DROP INDEX mqlite_messages_head"
    ),
}


@pytest.mark.parametrize("error", OBSTACLES)
def test_target_that_is_not_ready_is_refused(database, error):
    old.enqueue("jobs", None)
    OBSTACLES[error](database)

    with pytest.raises(CommandError, match=error):
        move()

    assert database.left() == 0


def test_other_direction_is_refused():
    with pytest.raises(CommandError, match="from SQLite to PostgreSQL"):
        mqlite("move", "--from", ALIAS, "--to", OLD)


def test_unknown_alias_is_refused():
    with pytest.raises(CommandError, match="no database 'nowhere'"):
        mqlite("move", "--from", OLD, "--to", "nowhere")


def test_keys_keep_their_leases_tokens_and_waiting_messages(clock):
    queues = Queue.objects.db_manager(OLD)
    queues.create_queue("limited", max_in_flight_per_key=1)
    queues.create_queue("rated", rate_per_key="1/h")
    _, successor = old.enqueue_many("limited", [1, 2], limit_key="free")
    old.enqueue_many("limited", [1, 2], limit_key="busy")
    debounced = old.enqueue("jobs", 1, unique_key="k", debounce=5)
    old.claim("limited", limit=2)[0].complete()  # only a dirty key leads to the successor
    old.enqueue("rated", 1, limit_key="a")
    old.claim("rated")[0].complete()

    move()

    assert contents(ALIAS) == contents(OLD)
    assert [message.pk for message in new.claim("limited", limit=9)] == [successor.pk]
    new.enqueue("rated", 2, limit_key="a")
    assert new.claim("rated") == []
    assert new.enqueue("jobs", 2, unique_key="k", debounce=5).pk == debounced.pk

"""`mqlite move` carries running workflows, which then finish on PostgreSQL."""

import pytest
from django.core.management import CommandError, call_command

from django_mqlite.extensions import extensions
from django_mqlite.models import Message
from django_mqlite.operations.move import Move
from django_mqlite.operations.store import move as store
from django_mqlite.queue.lookup import message_of_task
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, batch, cancel, send
from django_mqlite.workflows.models import Step
from tests.integration.mqlite_command.calls import mqlite
from tests.releases.project.flows import order, report
from tests.releases.project.tasks import add
from tests.support import engines, postgresql
from tests.support.workers import ALIAS, at_alias

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.postgresql_only("moves to PostgreSQL"),
    pytest.mark.rule("25.4"),
]

OLD = "old"


@pytest.fixture
def use(settings):
    """Put the project's queue into this database, and migrate it."""

    def use(alias):
        settings.MQLITE = {"DATABASE": alias, "QUEUES": {"default": {}}}
        for app in ("django_mqlite", "mqlite_workflows", "mqlite_celery"):
            call_command("migrate", app, database=alias, verbosity=0)

    return use


@pytest.fixture(autouse=True)
def _databases(clock, settings, use, django_db_blocker, tmp_path, monkeypatch):
    """The queue is on SQLite, and PostgreSQL is ready. Batches have two rows."""
    monkeypatch.setattr(store, "BATCH_ROWS", 2)
    settings.DATABASE_ROUTERS = ["django_mqlite.routers.MqliteRouter"]
    name = postgresql.create_database()
    with (
        django_db_blocker.unblock(),
        at_alias(name, tmp_path),
        engines.database(OLD, str(tmp_path / "old.sqlite3")),
    ):
        use(ALIAS)
        use(OLD)
        yield
    postgresql.drop_database(name)


def move():
    return mqlite("move", "--from", OLD, "--to", ALIAS)


def steps_in(alias):
    return list(Step.objects.using(alias).order_by("pk").values())


def outcome(result):
    result.refresh()
    message = message_of_task(Message.objects.database, result.id)
    return message.dead_letter_reason or result.return_value


def test_runs_continue_after_a_move_and_repeat_no_step(use, clock, capsys):
    runs = {ending: order.enqueue(ending, ending) for ending in ("sleep", "wait", "gather")}
    runs["cancelled"] = order.enqueue("cancelled", "gather")
    members = batch([Call(add, 1, 2), Call(add.using(run_after=60), 3, 4)], then=Call(report))
    drain()
    child = next(
        message for message in Message.objects.all() if "gather child" in str(message.data)
    )
    send(child.message_id, "packed", "\0é")
    cancel(runs["cancelled"])
    before = capsys.readouterr().out

    assert f"mqlite_steps: {len(steps_in(OLD))}\n" in move()

    assert steps_in(ALIAS) == steps_in(OLD)
    use(ALIAS)
    send(runs["wait"], "packed", 7)
    clock.advance(3_600)
    drain()
    assert {name: outcome(run) for name, run in runs.items()} == {
        "sleep": ["charge sleep", None],
        "wait": ["charge wait", 7],
        "gather": ["charge gather", [{"sum": 3}, ["charge gather child", "\0é"]]],
        "cancelled": "Cancelled",
    }
    assert outcome(members) == [{"sum": 3}, {"sum": 7}]
    assert before.count("step charge") == 6
    assert sorted(capsys.readouterr().out.splitlines()) == [
        "step refund cancelled",
        "step refund cancelled child",
        "step report",
    ]


def test_end_of_a_child_that_no_sweep_has_seen_wakes_the_run_after_a_move(use):
    result = batch([Call(add, 1, 2)], then=Call(report))
    Message.objects.claim("default")[0].reject("Broken")

    move()

    use(ALIAS)
    drain()
    assert outcome(result) == [None]


def test_resumed_move_restores_the_steps_of_messages_that_it_copies_again(use):
    changed, unchanged = order.enqueue("a", "wait"), order.enqueue("b", "wait")
    drain()
    interrupted = Move(OLD, ALIAS)
    total = sum(interrupted.counts().values())

    def interrupt(copied):
        if copied >= total - 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted.run(interrupt)
    assert 0 < len(steps_in(ALIAS)) < len(steps_in(OLD))
    send(changed, "packed", 1)
    move()

    assert steps_in(ALIAS) == steps_in(OLD)
    use(ALIAS)
    send(unchanged, "packed", 2)
    drain()
    assert (outcome(changed), outcome(unchanged)) == (["charge a", 1], ["charge b", 2])


def test_move_without_the_app_refuses_to_leave_steps_behind(monkeypatch):
    result = batch([Call(add, 1, 2)])
    monkeypatch.delitem(extensions, "mqlite_workflows")

    with pytest.raises(CommandError, match=r"add django_mqlite\.workflows to INSTALLED_APPS"):
        move()

    assert not Message.objects.using(ALIAS).exists()
    Message.objects.filter(queue=result.task.queue_name).delete()
    assert "All rows of the queue are in" in move()


@pytest.mark.parametrize("alias", [OLD, ALIAS])
def test_move_needs_the_table_of_steps_in_both_databases(use, alias):
    use(alias)
    call_command("migrate", "mqlite_workflows", "zero", database=alias, verbosity=0)

    with pytest.raises(CommandError, match=f"migrate mqlite_workflows --database {alias}"):
        move()

"""System checks that compare the settings and the code with the database."""

import pytest
from django.core.checks import run_checks
from django.core.management import call_command, execute_from_command_line
from django.db import connection

from django_mqlite import handlers
from django_mqlite.exceptions import NameConflict
from django_mqlite.extensions import extensions
from django_mqlite.extensions.tasks import required_queues
from django_mqlite.models import Message, Queue, Subscription
from django_mqlite.queue.workers import register
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.task_backend.extension import TaskExtension
from django_mqlite.types import WorkerRecord
from tests.support.extensions import without_tasks
from tests.support.operations import dead_letter

pytestmark = pytest.mark.django_db

DRIFT = ("mqlite.E012", "mqlite.E013", "mqlite.W016", "mqlite.W017")


@pytest.fixture(autouse=True)
def _no_tasks(settings, monkeypatch):
    without_tasks(monkeypatch)
    monkeypatch.setattr(handlers, "_handlers", {})
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})


@pytest.fixture
def declare(settings):
    def declare(**queues):
        settings.MQLITE = {"QUEUES": queues}

    return declare


def found():
    messages = run_checks(tags=["mqlite"], databases=["default"])
    return [(message.id, message.msg, message.hint) for message in messages if message.id in DRIFT]


def migrate():
    """Apply the settings as the last step of migrate does."""
    return Queue.objects.sync()


def test_changed_cost_rates_and_several_rates_are_drift(declare, make_queue):
    make_queue("emails", rate=["1/s", "9/h"], cost_rate="5/s", cost_rate_per_key="7/d")
    declare(emails={"rate": ["2/s", "9/h"], "cost_rate": "6/s", "rate_per_key": "1/s, 3/min"})

    ((_id, text, _hint),) = found()

    assert text.endswith(
        ": rate is [1/s, 9/h] instead of [2/s, 9/h], cost_rate is 5/s instead of 6/s, rate_per_key "
        "is None instead of [1/s, 3/min], cost_rate_per_key is 7/d instead of None."
    )
    migrate()
    assert found() == []


def test_settings_that_migrate_has_applied_are_no_drift(declare, queue):
    declare(
        emails={"lock_duration": 60, "rate": "10/s", "max_in_flight": 3, "failed_max_age": None},
        jobs={},
        plain={"failed_max_count": "inherit", "fail_on_expire": False},
    )
    migrate()

    assert found() == []


def test_option_that_differs_is_reported_with_both_values(declare, make_queue):
    make_queue(
        "emails", lock_duration=30, failed_max_age=None, rate="10/s", ordering_mode="standard"
    )
    declare(
        emails={
            "lock_duration": 90.5,
            "fail_on_expire": False,
            "failed_max_count": 7,
            "max_in_flight": 3,
            "max_attempts": 4,
            "ordering_mode": "strict_fifo",
        }
    )

    ((id, text, hint),) = found()

    assert id == "mqlite.W016"
    assert "Queue 'emails' in database 'default' differs from MQLITE['QUEUES']: " in text
    assert text.partition("]: ")[2] == (
        "ordering_mode is standard instead of strict_fifo, lock_duration is 30 s instead of 1 min "
        "30 s 500 ms, fail_on_expire is True instead of False, failed_max_age is None "
        "instead of 'inherit', failed_max_count is 'inherit' instead of 7, max_in_flight is None "
        "instead of 3, max_attempts is 10 instead of 4, rate is 10/s instead of None."
    )
    assert "`manage.py migrate` applies the settings" in hint
    migrate()
    assert found() == []


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("command", "warnings"),
    [
        ("migrate", 0),
        ("migrate --plan", 2),
        ("migrate --check", 2),
        ("check --database=default", 2),
    ],
)
def test_migrate_does_not_advise_itself(declare, queue, monkeypatch, capsys, command, warnings):
    declare(emails={}, jobs={"max_attempts": 3})
    monkeypatch.setattr("sys.argv", ["manage.py", *command.split()])

    execute_from_command_line()

    assert capsys.readouterr().err.count("mqlite.W016") == warnings
    assert Queue.objects.filter(name="emails").exists() == (not warnings)


def test_declared_queue_that_is_missing_is_reported(declare, queue):
    declare(emails={})

    ((id, text, hint),) = found()

    assert (id, text) == (
        "mqlite.W016",
        "Queue 'emails' is in MQLITE['QUEUES'], but not in database 'default'.",
    )
    assert hint.startswith("`manage.py migrate` creates it.")


def test_queue_of_tasks_that_is_missing_is_reported(declare, queue, monkeypatch):
    monkeypatch.setitem(extensions, TaskExtension.label, TaskExtension())
    monkeypatch.setattr(TaskExtension, "queues", lambda self: {"tasks"})

    assert [text for _, text, _ in found()] == [
        "Queue 'tasks' is in TASKS, but not in database 'default'."
    ]
    Subscription.objects.subscribe("prices", "tasks")
    assert required_queues() == {"tasks"}
    assert found() == []  # tasks may use the queue of a subscription


def test_declared_queue_that_belongs_to_a_subscription_is_an_error(declare, queue):
    Subscription.objects.subscribe("prices", "stock")
    declare(stock={"lock_duration": 60}, prices={})

    (topic, stock) = found()

    assert (topic[0], stock[0]) == ("mqlite.E012", "mqlite.E012")
    assert "Queue 'prices'" in topic[1]
    assert "a topic has this name: `migrate` fails" in topic[1]
    assert "Queue 'stock'" in stock[1]
    assert "with Queue.objects.configure('stock', …)" in stock[2]
    with pytest.raises(NameConflict):
        migrate()
    # The way out:
    declare()
    Queue.objects.configure("stock", lock_duration=60)
    assert found() == []


@pytest.mark.parametrize(
    ("before", "after"), [("standard", "strict_fifo"), ("strict_fifo", "group_fifo")]
)
def test_order_of_a_queue_with_messages_is_an_error(declare, make_queue, before, after):
    make_queue("emails", ordering_mode=before)
    Message.objects.enqueue("emails", 1)
    dead_letter("emails")
    declare(emails={"ordering_mode": after})

    ((id, text, hint),) = found()

    assert id == "mqlite.E013"
    assert f"Queue 'emails' is {before} and not empty" in text
    assert f"MQLITE['QUEUES'] declares {after}: `migrate` fails" in text
    # The ways out:
    assert f"Declare {before} until the queue is empty" in hint
    call_command("mqlite", "empty", "emails", "--yes")
    assert [id for id, _, _ in found()] == ["mqlite.W016"]
    migrate()
    assert found() == []


def test_database_without_tables_has_no_drift(declare, queue, monkeypatch):
    declare(emails={})
    monkeypatch.setattr(connection.introspection, "table_names", list)

    assert found() == []


# Schedules


def start_reaper():
    record = WorkerRecord(
        worker="reaper", host="host", boot_id="boot", pid_namespace=1, pid=1,
        process_started_at=0.0, queues=(), slots=0, in_flight=0, started_at=0,
    )  # fmt: skip
    register("default", record)


def set_schedules(settings, **schedules):
    settings.MQLITE = {
        "SCHEDULES": {name: {"every": s, "queue": "jobs"} for name, s in schedules.items()}
    }


def test_schedules_of_running_workers_that_differ_are_reported(settings, queue, clock):
    set_schedules(settings, kept=60, changed=60, removed=60)
    Dispatcher.of_project("default").poll()
    start_reaper()
    assert found() == []

    set_schedules(settings, kept=60, changed=90, new=60)

    ((id, text, hint),) = found()
    assert id == "mqlite.W017"
    assert text.endswith(
        "'changed' is every 1 min instead of every 1 min 30 s, 'new' is new, 'removed' was removed."
    )
    assert hint.startswith("Restart the workers")
    clock.advance(3_600)  # the worker is gone
    assert found() == []


def test_schedules_without_a_worker_are_no_drift(settings, queue):
    set_schedules(settings, new=60)

    assert found() == []

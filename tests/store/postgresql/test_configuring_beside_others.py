"""Changes of a queue, and `migrate`, while other transactions enqueue."""

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection, transaction

from django_mqlite import MigrationRequired, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.transactions import schema_check
from tests.support.engines import execute
from tests.support.sessions import Caller
from tests.support.transactions import forget_checked_databases

pytestmark = [
    pytest.mark.postgresql_only("interleaves two transactions"),
    pytest.mark.rule("25.5"),
]


@pytest.fixture(autouse=True)
def _queues(transactional_db):
    for name in ("jobs", "mails"):
        Queue.objects.create_queue(name)
    execute(connection, "SET lock_timeout = '2s'")
    yield
    execute(connection, "RESET lock_timeout")


@pytest.fixture
def request_in_progress():
    """A transaction that has enqueued and is still open."""
    caller = Caller()
    caller.inside(lambda: enqueue("jobs", None, group_id="early"))
    yield caller
    caller.commit()


def test_options_that_senders_do_not_rely_on_change_at_once(request_in_progress, settings):
    settings.MQLITE = {"QUEUES": {"jobs": {"lock_duration": 7, "rate": "5/s"}}}

    call_command("migrate", verbosity=0)
    Queue.objects.configure("jobs", rate="6/s")
    queue = Queue.objects.create_or_configure("jobs", max_in_flight=2)

    assert (queue.lock_duration_ms, queue.rate_count, queue.max_in_flight) == (7_000, 6, 2)


@pytest.mark.parametrize("operation", [enqueue, enqueue_many])
def test_new_sender_does_not_overtake_a_change_of_the_rules(request_in_progress, operation):
    operator, sender = Caller(), Caller()
    operator.start(lambda: Queue.objects.configure("jobs", dedup_window=60))
    operator.wait_for_lock()
    sender.start(lambda: [operation("jobs", [None]) for _ in range(2)])
    sender.wait_for_lock()
    assert enqueue("mails", None).pk

    request_in_progress.commit()

    operator.end()
    sender.end()
    assert Message.objects.filter(queue="jobs", group_id=None).count() == 1


def test_change_of_the_rules_keeps_the_connections_lock_timeout(request_in_progress):
    execute(connection, "SET lock_timeout = '50ms'")

    with pytest.raises(OperationalError, match="lock timeout"):
        Queue.objects.configure("jobs", dedup_window=60)
    execute(connection, "SET lock_timeout = '1min'")
    with transaction.atomic():
        Queue.objects.configure("mails", dedup_window=60)
        assert execute(connection, "SHOW lock_timeout") == [("1min",)]


@pytest.mark.exhaustive
def test_change_that_waits_for_a_long_transaction_lets_senders_pass(request_in_progress):
    operator, sender = Caller(), Caller()
    operator.start(lambda: Queue.objects.configure("jobs", dedup_window=60))
    operator.wait_for_lock()

    sender.start(lambda: enqueue("jobs", None))

    assert sender.end().pk
    request_in_progress.commit()
    assert operator.end().dedup_window_ms == 60_000


@pytest.fixture
def previous_schema(monkeypatch):
    call_command("migrate", "django_mqlite", "0002", verbosity=0)
    forget_checked_databases(monkeypatch)
    yield
    call_command("migrate", verbosity=0)


@pytest.mark.rule("11.5")
def test_operations_ask_for_migrate_on_the_previous_schema(previous_schema):
    with pytest.raises(MigrationRequired):
        enqueue("jobs", None)


@pytest.mark.exhaustive
def test_migration_that_waits_for_a_long_transaction_lets_others_pass(
    previous_schema, first, second
):
    first.begin()
    first.sql("SELECT 1 FROM mqlite_messages")
    operator = Caller()
    operator.start(lambda: call_command("migrate", verbosity=0))
    operator.wait_for_lock()

    second.sql("SET lock_timeout = '30s'")
    second.sql("DELETE FROM mqlite_messages")

    first.commit()
    operator.end()
    assert not schema_check.needs_migration(connection)

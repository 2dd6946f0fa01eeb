"""A database without workers gets a warning, and `migrate` prepares the database for new work."""

import logging

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message, Queue, Subscription
from django_mqlite.queue.sending import enqueue as sending
from django_mqlite.queue.workers import register
from django_mqlite.transactions.migrate_runs import migrate_runs, unmigrated_names
from tests.support.operations import record


class Router:
    def db_for_write(self, model, **hints):
        return "default"


@pytest.fixture
def workers_elsewhere(queue, settings, monkeypatch):
    settings.DATABASE_ROUTERS = [Router()]
    monkeypatch.setattr(sending, "workers_alias", lambda: "other")
    monkeypatch.setattr(sending, "_checked_at", {})


@pytest.fixture
def migrating(queue, monkeypatch):
    monkeypatch.setitem(migrate_runs, connections["default"], "migrations")


@pytest.mark.parametrize("send", [enqueue, enqueue_many])
def test_database_without_workers_is_accepted_with_a_warning(workers_elsewhere, send, caplog):
    send("jobs", [1])

    assert Message.objects.count() == 1
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "runworker --database default" in caplog.text


def test_database_that_workers_would_choose_needs_no_warning(queue, settings, caplog):
    settings.DATABASE_ROUTERS = [Router()]

    assert enqueue("jobs", 1) == Message.objects.get()
    assert not caplog.records


def test_deliberate_choice_of_a_database_needs_no_warning(workers_elsewhere, settings, caplog):
    enqueue("jobs", 1, using="default")
    settings.MQLITE = {"WORKERS_PER_DATABASE": True}
    enqueue("jobs", 2)

    assert Message.objects.count() == 2
    assert not caplog.records


@pytest.mark.parametrize(("silence", "warnings"), [(3_600, 0), (3_600.001, 1)])
def test_heartbeat_counts_for_an_hour(workers_elsewhere, clock, caplog, silence, warnings):
    register("default", record())
    clock.advance(silence)

    enqueue("jobs", 1)

    assert len(caplog.records) == warnings


def test_warning_is_repeated_only_after_an_hour(workers_elsewhere, clock, caplog):
    warnings = []
    for seconds in (0, 3_600, 0.001, 0):
        clock.advance(seconds)
        enqueue("jobs", 1)
        warnings.append(len(caplog.records))

    assert warnings == [1, 1, 2, 2]


def test_log_handler_that_enqueues_gets_one_warning(workers_elsewhere, monkeypatch):
    handler = logging.Handler()
    handler.emit = lambda record: enqueue("jobs", record.levelname)
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [handler])

    enqueue("jobs", "order")

    assert [message.data for message in Message.objects.order_by("pk")] == ["WARNING", "order"]


def test_migration_creates_only_the_missing_queues(migrating, settings):
    Subscription.objects.subscribe("topic", "stock")
    names = ("jobs", "new", "topic")
    settings.MQLITE = {"QUEUES": {name: {"max_attempts": 3} for name in names}}

    enqueue("new", 1)

    limits = Queue.objects.filter(name__in=names).values_list("name", "max_delivery_count")
    assert dict(limits) == {"jobs": 10, "new": 3}


def test_migration_of_tests_does_not_write_to_the_real_database(migrating, monkeypatch):
    monkeypatch.setitem(unmigrated_names, "default", connections["default"].settings_dict["NAME"])

    with pytest.raises(ImproperlyConfigured, match="still your real one"):
        enqueue("jobs", 1)

"""A message is stored only in a database that a worker serves, also during `migrate`."""

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message, Queue, Subscription
from django_mqlite.queue.sending import destination
from django_mqlite.queue.workers import register
from django_mqlite.transactions.migrate_runs import migrate_runs, unmigrated_names
from tests.support.operations import record


class Router:
    def db_for_write(self, model, **hints):
        return "default"


@pytest.fixture
def workers_elsewhere(queue, settings, monkeypatch):
    settings.DATABASE_ROUTERS = [Router()]
    monkeypatch.setattr(destination, "workers_alias", lambda: "other")
    monkeypatch.setattr(destination, "_worker_seen_at", {})


@pytest.fixture
def migrating(queue, monkeypatch):
    monkeypatch.setitem(migrate_runs, connections["default"], "migrations")


@pytest.mark.parametrize("send", [enqueue, enqueue_many])
def test_database_without_workers_is_refused(workers_elsewhere, send):
    with pytest.raises(ImproperlyConfigured, match="they choose 'other'"):
        send("jobs", [1])

    assert not Message.objects.exists()


def test_database_that_workers_would_choose_is_accepted(queue, settings):
    settings.DATABASE_ROUTERS = [Router()]

    assert enqueue("jobs", 1) == Message.objects.get()


def test_deliberate_choice_of_a_database_is_accepted(workers_elsewhere, settings):
    enqueue("jobs", 1, using="default")
    settings.MQLITE = {"WORKERS_PER_DATABASE": True}
    enqueue("jobs", 2)

    assert Message.objects.count() == 2


def test_database_is_served_for_an_hour_after_a_heartbeat(workers_elsewhere, clock, monkeypatch):
    register("default", record())
    enqueue("jobs", 1)
    clock.advance(3_600)
    with monkeypatch.context() as patch:
        patch.delattr(destination, "registered_workers")  # the heartbeat is not read again
        enqueue("jobs", 2)
    clock.advance(0.001)

    with pytest.raises(ImproperlyConfigured, match="no worker serves it"):
        enqueue("jobs", 3)


def test_migration_creates_only_the_missing_queues(migrating, settings):
    Subscription.objects.subscribe("topic", "stock")
    names = ("jobs", "new", "topic")
    settings.MQLITE = {"QUEUES": {name: {"max_delivery_count": 3} for name in names}}

    enqueue("new", 1)

    limits = Queue.objects.filter(name__in=names).values_list("name", "max_delivery_count")
    assert dict(limits) == {"jobs": 10, "new": 3}


def test_migration_of_tests_does_not_write_to_the_real_database(migrating, monkeypatch):
    monkeypatch.setitem(unmigrated_names, "default", connections["default"].settings_dict["NAME"])

    with pytest.raises(ImproperlyConfigured, match="still your real one"):
        enqueue("jobs", 1)

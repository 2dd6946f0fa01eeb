"""11.1 The file records its schema version, and a newer one is refused."""

from functools import partial
from unittest.mock import patch
from weakref import WeakSet

import pytest
from django.db import connection, connections
from django.test.utils import CaptureQueriesContext

from django_mqlite import Draft, SchemaVersionMismatch, enqueue, enqueue_many, publish
from django_mqlite.models import DeadLetter, Message, MetaEntry, Queue, Subscription
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.store.base.rules import SCHEMA
from django_mqlite.transactions import schema_check
from tests.support.operations import enqueue_and_claim
from tests.support.transactions import forget_checked_databases

pytestmark = [pytest.mark.django_db, pytest.mark.rule("11.1")]

OPERATIONS = {
    "enqueue": lambda: enqueue("jobs", None),
    "enqueue_many": lambda: enqueue_many("jobs", [Draft(None)]),
    "publish": lambda: publish("orders", None),
    "claim": lambda: Message.objects.claim("jobs"),
    "claim_deferred": lambda: Message.objects.claim_deferred("jobs", [1]),
    "claim_and_delete": lambda: Message.objects.claim_and_delete("jobs"),
    "claimable": partial(claimable, "default"),
    "cancel": lambda: Message.objects.cancel(1),
    "peek": lambda: Message.objects.peek("jobs"),
    "redrive": lambda: DeadLetter.objects.redrive([1]),
    "retry": lambda: DeadLetter.objects.filter(queue="jobs").retry(),
    "purge": lambda: DeadLetter.objects.purge([1]),
    "delete": lambda: DeadLetter.objects.filter(queue="jobs").delete(),
    "create_queue": lambda: Queue.objects.create_queue("more-jobs"),
    "configure": lambda: Queue.objects.configure("jobs", lock_duration=5),
    "sync": Queue.objects.sync,
    "subscribe": lambda: Subscription.objects.subscribe("orders", "mailing"),
    "unsubscribe": lambda: Subscription.objects.unsubscribe("stock"),
}


@pytest.fixture
def write_version(clock, queue, monkeypatch):
    """Write a schema version into the file, for a process that has not read it yet."""
    Subscription.objects.subscribe("orders", "stock")

    def write_version(token):
        forget_checked_databases(monkeypatch)
        MetaEntry.objects.filter(key="schema").delete()
        if token is not None:
            MetaEntry.objects.create(key="schema", value=token)

    return write_version


def test_migrated_file_has_the_current_version(db):
    Queue.objects.sync()

    assert MetaEntry.objects.get(key="schema").value == SCHEMA


@pytest.mark.parametrize("operation", OPERATIONS)
def test_newer_schema_is_refused_by_every_operation(write_version, operation):
    message = enqueue("jobs", None)
    write_version(str(int(SCHEMA) + 1))
    before = list(Message.objects.values()), list(Queue.objects.values())

    with pytest.raises(SchemaVersionMismatch) as caught:
        OPERATIONS[operation]()

    assert (caught.value.found, caught.value.expected) == (str(int(SCHEMA) + 1), SCHEMA)
    assert (list(Message.objects.values()), list(Queue.objects.values())) == before
    assert before[0][0]["id"] == message.pk


@pytest.mark.parametrize("operation", ["complete", "abandon", "defer", "renew"])
def test_newer_schema_is_refused_by_every_settle(write_version, operation):
    message = enqueue_and_claim("jobs")
    write_version(str(int(SCHEMA) + 1))

    with pytest.raises(SchemaVersionMismatch):
        getattr(message, operation)()


@pytest.mark.parametrize("token", [SCHEMA, "0", None])
def test_current_older_or_missing_version_is_accepted(write_version, token):
    write_version(token)

    assert enqueue("jobs", None).pk
    assert len(Message.objects.claim("jobs")) == 1


def test_version_is_read_once(write_version):
    write_version(SCHEMA)

    with CaptureQueriesContext(connection) as captured:
        enqueue("jobs", None)
        enqueue("jobs", None)

    assert sum("'schema'" in query["sql"] for query in captured) == 1


@pytest.mark.parametrize("operation", ["enqueue", "peek"])
def test_version_is_read_again_for_another_name(write_version, operation):
    write_version(SCHEMA)
    OPERATIONS["enqueue"]()
    MetaEntry.objects.filter(key="schema").update(value=str(int(SCHEMA) + 1))

    with patch.dict(connection.settings_dict, NAME="other"), pytest.raises(SchemaVersionMismatch):
        OPERATIONS[operation]()


@pytest.mark.parametrize("operation", ["enqueue", "peek"])
def test_version_is_read_again_during_migrate(write_version, monkeypatch, operation):
    write_version(SCHEMA)
    monkeypatch.setattr(schema_check, "migrating", WeakSet())
    OPERATIONS["enqueue"]()

    schema_check.start_migrating(connections["default"])
    OPERATIONS["enqueue"]()
    MetaEntry.objects.filter(key="schema").update(value=str(int(SCHEMA) + 1))

    with pytest.raises(SchemaVersionMismatch):
        OPERATIONS[operation]()

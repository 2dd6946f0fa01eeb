"""Arrivals on PostgreSQL, where a lower id can be committed after a higher one."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event

import pytest
from django.db import transaction

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.inspection.find import arrivals
from django_mqlite.monitoring.store.find import postgresql as find
from tests.support.engines import Running
from tests.support.waiting import HOUR

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.postgresql_only("SQLite has one writer, so ids are committed in their order"),
]


@contextmanager
def open_transaction_with_a_message() -> Iterator[None]:
    """Keep another transaction open that has stored a message."""
    stored, finish = Event(), Event()

    def store() -> None:
        with transaction.atomic():
            Message.objects.enqueue("jobs", "lower")
            stored.set()
            assert finish.wait(60)

    thread = Running(store)
    assert stored.wait(60)
    try:
        yield
    finally:
        finish.set()
        assert thread.end() is None


def arrived() -> list[str]:
    return [message.data for message in arrivals("default", 0)]


def test_higher_id_is_held_back_while_a_lower_one_is_not_committed(monkeypatch):
    monkeypatch.setattr(find, "COMMIT_WAIT_MS", HOUR * 1_000)
    Queue.objects.create_queue("jobs")

    with open_transaction_with_a_message():
        Message.objects.enqueue("jobs", "higher")

        assert arrived() == []
        with transaction.atomic():
            Message.objects.enqueue("jobs", "own")
            assert arrived() == ["higher", "own"]

    assert arrived() == ["lower", "higher", "own"]


def test_higher_id_is_not_held_back_for_long(monkeypatch):
    Queue.objects.create_queue("jobs")
    monkeypatch.setattr(find, "COMMIT_WAIT_MS", 0)

    with open_transaction_with_a_message():
        Message.objects.enqueue("jobs", "higher")

        assert arrived() == ["higher"]

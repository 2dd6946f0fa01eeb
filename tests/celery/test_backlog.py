"""The length and the contents of a queue, as Kombu's clients read them, and purge()."""

import json

import pytest
from django.db import connection as database
from django.test.utils import CaptureQueriesContext
from kombu import Queue, serialization

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain


def test_every_way_to_count_agrees(app, add):
    for number in range(3):
        add.delay(number, 1)
    Message.objects.claim("celery")

    with app.connection_or_acquire() as connection:
        channel = connection.default_channel
        counts = [
            channel.queue_declare("celery", passive=True).message_count,
            channel.queue_declare("celery", True)[1],
            Queue("celery")(channel).queue_declare().message_count,
            connection.SimpleQueue("celery").qsize(),
            channel.client.llen("celery"),
            channel._size("celery"),
        ]

        assert counts == [2] * 6
        assert channel.client.llen("celery\x06\x163") == 0


def test_sender_does_not_count(add):
    with CaptureQueriesContext(database) as queries:
        add.apply_async((1, 2), declare=[Queue("celery", auto_delete=True)])

    assert queries
    assert not [query for query in queries if "COUNT(" in query["sql"]]


@pytest.mark.parametrize(("start", "end"), [(0, -1), (0, 0), (-1, -1), (-9, -2), (1, 9), (2, 0)])
def test_list_ends_with_the_next_task(app, add, start, end):
    ids = [add.delay(number, 1).id for number in range(3)][::-1]

    items = app.broker_connection().channel().client.lrange("celery", start, end)

    assert [json.loads(item)["headers"]["id"] for item in items] == ids[start : end + 1 or None]


def test_purge_deletes_only_waiting_celery_tasks(app, add, fail):
    fail.delay()
    drain()
    purged = [add.delay(1, 2), add.apply_async((1, 2), countdown=60)]
    other = Message.objects.enqueue("celery", {}, delay=60)

    assert app.control.purge() == 2

    drain()
    assert [result.state for result in purged] == ["REVOKED"] * 2
    assert set(Message.objects.values_list("pk", flat=True)) == {
        other.pk,
        DeadLetter.objects.get().pk,
    }


def test_rate_limited_tasks_count_although_a_worker_has_postponed_them(
    app, add, clock, monkeypatch
):
    node = [{"queues": [{"name": "celery"}], "workers": []}]
    monkeypatch.setattr("django_mqlite.celery.monitoring.backlog.live_nodes", lambda: {"a": node})
    add.rate_limit = "1/h"
    for countdown in (0, 0, 0, 60):
        add.apply_async((1, 2), countdown=countdown)
    drain(retries=False)

    assert app.broker_connection().channel().client.llen("celery") == 2


def test_replies_have_the_only_content_type_that_the_project_accepts(app, monkeypatch, request):
    serialization.register("own", json.dumps, json.loads, "application/x-own-json")
    request.addfinalizer(lambda: serialization.unregister("own"))
    app.conf.update(task_serializer="own", accept_content=["own"])
    monkeypatch.setattr("django_mqlite.celery.monitoring.commands.live_nodes", lambda: {"a": []})

    assert app.control.ping() == [{"a": {"ok": "pong"}}]

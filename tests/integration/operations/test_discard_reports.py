"""A discard logs one line, and costs nothing for each call unless the project receives signals."""

import logging
import sys
from itertools import repeat

import pytest
from django.db import connection, transaction
from django.tasks.signals import task_finished
from django.test.utils import CaptureQueriesContext

from django_mqlite import enqueue, task
from django_mqlite.exceptions import Discarded
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import bulk
from django_mqlite.operations.changes import DISCARD
from django_mqlite.signals import message_dead_lettered
from tests.integration.admin.pages import ACROSS, MESSAGES, hidden_in
from tests.support.backlogs import mqlite_output

pytestmark = pytest.mark.django_db(transaction=True)


@task
def charge(): ...


@pytest.fixture
def calls(make_queue, monkeypatch, caplog):
    """Five calls, which a discard changes in three batches."""
    make_queue("default")
    monkeypatch.setattr(bulk, "batch_sizes", lambda using: repeat(2))
    results = [charge.enqueue() for _ in range(5)]
    for name in ("django.tasks", "django_mqlite"):
        caplog.set_level(logging.INFO, name)
    caplog.clear()
    return results


def lines(caplog):
    return [(record.levelname, record.getMessage()) for record in caplog.records]


def summary(rest=f"5 of default ({charge.module_path})"):
    ids = DeadLetter.objects.values_list("pk", flat=True)
    return "WARNING", f"{len(ids)} calls between #{min(ids)} and #{max(ids)} were discarded: {rest}"


def in_admin(client):
    url = f"{MESSAGES}?queue=default"
    question = client.post(url, {"action": "discard", "index": 0, **ACROSS})
    client.post(url, hidden_in(question.text))


WAYS = {
    "query set": lambda client: charge.calls.discard(),
    "transaction": lambda client: transaction.atomic(charge.calls.discard)(),
    "command": lambda client: mqlite_output("discard", "--queue=default", "--yes"),
    "command with ids": lambda client: mqlite_output(
        "discard", *map(str, charge.calls.values_list("pk", flat=True)), "--yes"
    ),
    "admin": in_admin,
}


@pytest.mark.parametrize("way", WAYS)
def test_discard_of_several_batches_logs_one_line(calls, admin_client, caplog, way):
    WAYS[way](admin_client)

    assert lines(caplog) == [summary()]
    assert DeadLetter.objects.count() == len(calls)


def test_discard_of_one_call_names_the_call(calls, caplog):
    calls[0].discard()

    name = (
        f"task #{DeadLetter.objects.get().pk} of default ({charge.module_path}, id={calls[0].id})"
    )
    assert lines(caplog) == [("WARNING", f"{name} has failed: Discarded: while it was ready")]


def test_summary_is_short_and_omits_the_subjects_of_messages(make_queue, caplog):
    for name in "abcdefg":
        make_queue(name)
        enqueue(name, {}, subject="ann@example.com")

    Message.objects.all().discard()

    (line,) = lines(caplog)
    assert (line[1].count("1 of "), line[1].endswith(", 2 more")) == (5, True)
    assert "ann" not in line[1]


def test_discard_that_is_rolled_back_logs_nothing(calls, caplog):
    with transaction.atomic():
        charge.calls.discard()
        transaction.set_rollback(True)

    assert lines(caplog) == []


def test_interrupted_discard_logs_its_committed_batches(calls, caplog):
    def interrupt(done):
        raise TimeoutError

    with pytest.raises(TimeoutError):
        bulk.select(charge.calls, DISCARD).apply(interrupt)

    assert lines(caplog) == [summary(f"2 of default ({charge.module_path})")]


def test_debug_log_names_each_call(calls, caplog):
    caplog.set_level(logging.DEBUG, "django_mqlite")

    charge.calls.discard()

    details = "\n".join(text for level, text in lines(caplog) if level == "DEBUG")
    assert all(result.id in details for result in calls)


@pytest.mark.sample
def test_receivers_get_each_signal_without_further_lines(calls, caplog):
    finished, dead = [], []

    def on_finished(task_result, **_):
        finished.append((task_result.id, task_result.status, type(sys.exception())))

    def on_dead(result_id, reason, **_):
        dead.append((result_id, reason))

    task_finished.connect(on_finished)
    message_dead_lettered.connect(on_dead)
    try:
        charge.calls.discard()
    finally:
        task_finished.disconnect(on_finished)
        message_dead_lettered.disconnect(on_dead)

    assert sorted(finished) == sorted((result.id, "FAILED", Discarded) for result in calls)
    assert sorted(dead) == sorted((result.id, "Discarded") for result in calls)
    assert lines(caplog) == [summary()]


def test_discard_without_receivers_needs_no_query_for_each_call(make_queue, caplog):
    make_queue("default")
    caplog.set_level(logging.INFO, "django.tasks")  # as with DEBUG = True
    counts = []
    for size in (2, 2, 12):  # the first discard prepares the connection
        for _ in range(size):
            charge.enqueue()
        with CaptureQueriesContext(connection) as queries:
            assert charge.calls.discard() == size
        counts.append(len(queries))

    assert counts[1] == counts[2]

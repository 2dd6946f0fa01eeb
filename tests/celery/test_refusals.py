"""A call that Redis accepts is accepted too, or else the administrator is warned."""

import math
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from celery import chord, group
from celery.signals import task_revoked
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import Error
from kombu import Exchange
from kombu import Queue as CeleryQueue

from django_mqlite.exceptions import MessageTooLarge, MqliteError
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from tests.support.transactions import refusing

LARGE = "x" * 2_500_000

large_rows = pytest.mark.not_on_libsql("the server limits a row")


@large_rows
def test_default_size_limit_does_not_apply_to_calls_and_results(add):
    result = chord([add.s(LARGE, "a"), add.s("b", "c")])(add.s([]))

    drain(raise_errors=True)

    assert result.get() == [f"{LARGE}a", "bc"]


@large_rows
def test_large_call_can_be_edited_and_retried(fail):
    fail.delay(LARGE)
    (letter,) = drain()

    assert DeadLetter.objects.redrive_with(letter.pk, letter.data)


@large_rows
def test_large_call_can_be_exported_and_imported(fail, tmp_path):
    fail.delay(LARGE)
    drain()
    with (file := tmp_path / "letters.jsonl").open("w", encoding="utf-8") as output:
        call_command("mqlite", "export", "celery", stdout=output)
    DeadLetter.objects.all().delete()

    call_command("mqlite", "import", str(file))

    assert DeadLetter.objects.get().data["args"] == [LARGE]


def test_projects_own_size_limit_applies_even_if_equal_to_the_default(add, settings):
    settings.MQLITE = {"MAX_BODY_BYTES": 1024 * 1024}

    with pytest.raises(MessageTooLarge):
        add.delay(LARGE, "")


@pytest.mark.parametrize(
    ("priority", "stored"),
    [("high", 0), ("5.5", 0), (math.nan, 0), ("5", 5), (2.5, 2), (10**30, 2**63 - 1)],
)
def test_any_priority_is_accepted(add, priority, stored):
    result = (add.s(1, 2).set(priority=priority) | add.s(1)).delay()

    assert (drain()[0].priority, result.get()) == (stored, 4)


@pytest.mark.parametrize(
    "options", [{"eta": datetime.max.replace(tzinfo=UTC)}, {"countdown": 1e10, "expires": 2e10}]
)
def test_call_for_a_far_time_is_scheduled(add, options):
    add.apply_async((1, 2), **options)

    assert (drain(), Message.objects.get().state) == ([], "scheduled")


def test_queue_that_only_the_call_declares_is_bound(add):
    add.apply_async((1, 2), queue=CeleryQueue("video", Exchange("media", "topic"), "media.video"))

    assert [message.queue for message in drain()] == ["video"]


def test_binding_of_the_app_precedes_that_of_a_call(add):
    queue = CeleryQueue("other", Exchange("celery"), "celery")

    add.apply_async((1, 2), queue=queue, exchange="celery", routing_key="celery")

    assert Message.objects.get().queue == "celery"


def test_error_of_a_router_is_not_quoted(app, add, caplog):
    app.conf.task_routes = [lambda name, args, *_, **__: {"priority": int(args[0])}]
    app.amqp.flush_routes()
    app.amqp.router = app.amqp.Router()

    with pytest.raises(ValueError, match="secret"):
        group([add.s(1, 2), add.s("secret", "")])()

    assert "secret" not in caplog.text


def test_chord_runs_in_an_ordered_queue(add, total):
    Queue.objects.create_queue("celery", ordering_mode="strict_fifo")
    result = chord([add.s(1, 2), add.s(3, 4)])(total.s())

    drain()

    assert result.result == 10


def test_revocation_is_reported_in_an_ordered_queue(add, request):
    revoked = []

    @task_revoked.connect
    def note(request, **_):
        revoked.append(request.id)

    request.addfinalizer(lambda: task_revoked.disconnect(note))
    Queue.objects.create_queue("celery", ordering_mode="strict_fifo")
    result = add.delay(1, 2)

    result.revoke()
    drain()

    assert revoked == [result.id]


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"headers": {"note": "x" * 5_000}}, "MessageTooLarge"),
        ({"task_id": "\n" * 2_000}, "ValueError"),
        ({"exchange": "nowhere", "routing_key": "key"}, "exactly one queue"),
    ],
)
def test_refused_call_is_logged_without_its_arguments(add, settings, caplog, options, cause):
    settings.MQLITE = {"MAX_BODY_BYTES": 5_000 if "headers" in options else 50_000}

    with pytest.raises((MqliteError, ValueError)):
        add.apply_async(("secret", ""), **options)

    (record,) = caplog.records
    assert (record.levelname, record.message[:8]) == ("ERROR", "task add")
    assert cause in record.message
    assert "secret" not in caplog.text
    assert "\n" not in record.message


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("subject", "table", "send"),
    [
        ("a group of 2 tasks", "mqlite_messages", lambda add: group([add.s(1, 2), add.s(3, 4)])()),
        ("a chord", "mqlite_celery", lambda add: chord([add.s(1, 2), add.s(3, 4)])(add.s([]))),
        ("a revocation", "mqlite_celery", lambda add: add.AsyncResult("id").revoke()),
    ],
)
def test_refused_write_is_logged(add, caplog, subject, table, send):
    with refusing("INSERT", table), pytest.raises(Error):
        send(add)

    assert f"{subject} was not sent" in caplog.text


@pytest.mark.parametrize(
    ("route", "options", "is_refused"),
    [
        ({"queue": "groups"}, {}, True),
        ({"queue": "strict", "priority": 3}, {}, True),
        ({"queue": "strict"}, {}, False),
        ({"exchange": "nowhere", "routing_key": "key"}, {}, True),
        ({"routing_key": "key"}, {}, False),
        ({"queue": CeleryQueue("new", Exchange("media", "topic"), "a.#")}, {}, False),
        ({}, {"time_limit": "5m"}, True),
    ],
)
def test_check_predicts_a_refusal(app, task, settings, route, options, is_refused):
    modes = {"groups": "group_fifo", "strict": "strict_fifo"}
    settings.MQLITE = {"QUEUES": {name: {"ordering_mode": mode} for name, mode in modes.items()}}
    app.conf.update(task_routes={"unnamed": route})
    Queue.objects.sync()
    work = task(lambda: None, **options)

    ids = [problem.id for problem in run_checks(tags=["mqlite"])]
    with suppress(MqliteError, ValueError):
        work.delay()

    assert ("mqlite.W056" in ids, not Message.objects.exists()) == (is_refused, is_refused)

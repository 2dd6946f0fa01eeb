"""The tables and figures of tasks.md, testing.md and schedules.md are true."""

import re
from functools import partial
from io import StringIO
from unittest.mock import Mock

import pytest
from django.core.management import call_command
from django.db import transaction

from django_mqlite import Reject, Retry, task
from django_mqlite.models import Message, Schedule
from django_mqlite.testing import drain
from django_mqlite.workflows import workflow
from tests.support.operations import activate
from tests.support.pages import python_block
from tests.support.schedulable import SETTINGS, report
from tests.support.source import ROOT

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]

ERRORS = {"error": ValueError, "retry": partial(Retry, delay=0), "reject": Reject}


@task
def end_with(outcome):
    if outcome in ERRORS:
        raise ERRORS[outcome]("Cause")


@workflow
def wait_for_event(flow, timeout):
    flow.wait("event", timeout=timeout)


@pytest.fixture(autouse=True)
def default_queue(make_queue, clock):
    make_queue("default")


def test_default_retries_last_four_to_nine_minutes():
    result = end_with.enqueue("error")

    drain("default")

    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 10)
    assert 4 * 60 < (result.finished_at - result.enqueued_at).total_seconds() < 9 * 60


@pytest.mark.parametrize(
    ("called", "argument", "meaning"),
    [
        (end_with, "success", "has succeeded"),
        (end_with, "error", "after a delay"),
        (end_with, "retry", "at once"),
        (end_with, "reject", "has failed"),
        (wait_for_event, 60, "with a deadline"),
        (wait_for_event, None, "without a deadline"),
    ],
)
def test_attempt_has_the_documented_state(called, argument, meaning):
    page = (ROOT / "docs/testing.md").read_text(encoding="utf-8")
    called.enqueue(argument)

    attempt = drain("default")[0]

    assert re.findall(rf'\| `"(\w+)"` \|.*{meaning}', page) == [attempt.state]


@pytest.mark.parametrize(
    ("command", "remaining"),
    [
        ("discard ID", "completed dead_lettered locked active dead_lettered"),
        ("cancel ID", "completed dead_lettered locked active"),
        ("purge QUEUE --all", "completed locked active scheduled"),
        ("prune --all", "dead_lettered locked active scheduled"),
        ("empty QUEUE", "completed locked"),
    ],
)
def test_command_removes_the_documented_tasks(command, remaining, clock):
    end_with.enqueue("success")
    end_with.enqueue("reject")
    drain("default")
    end_with.enqueue("running")
    Message.objects.claim("default")
    end_with.enqueue("ready")
    delayed = end_with.using(run_after="100d").enqueue("delayed")
    words = [{"ID": delayed.id, "QUEUE": "default"}.get(word, word) for word in command.split()]

    call_command("mqlite", *words, "--yes", stdout=StringIO())

    assert [message.state for message in Message.objects.order_by("pk")] == remaining.split()


def test_existing_schedule_is_kept_inside_a_transaction(make_queue, settings):
    settings.MQLITE = SETTINGS
    make_queue("jobs")
    create = python_block("schedules.md", "ScheduleExists").partition("Schedule.objects.change")[0]
    names = {"report_for": report, "customer": Mock(pk=7)}
    exec(create, names)

    with transaction.atomic():
        Schedule.objects.pause("report-7")
        exec(create, names)

    assert Schedule.objects.status("report-7").paused


@pytest.mark.parametrize(("debounce", "seen"), [(None, [1]), (5, [1, 2])])
def test_only_debouncing_sees_a_change_during_the_task(debounce, seen, clock):
    def enqueue(version):
        end_with.using(unique="article", debounce=debounce).enqueue(version)
        clock.advance(5)

    enqueue(1)
    activate()
    (running,) = Message.objects.claim("default")

    enqueue(2)
    running.complete()

    assert [call.data["args"][0] for call in (running, *drain("default"))] == seen


@pytest.mark.usefixtures("admins")
def test_failed_task_adds_no_mail_to_the_outbox(mailoutbox):
    end_with.enqueue("error")

    drain("default")

    assert mailoutbox == []

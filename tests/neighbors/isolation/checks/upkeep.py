"""Code that serves every tenant although it is called inside acme. No other worker runs."""

import json
from datetime import timedelta
from io import StringIO
from unittest import TextTestRunner, defaultTestLoader

from django.db import connection
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone
from django_tenants.utils import schema_context
from webhooks_shop.tasks import send_webhook

from django_mqlite.models import Message, Schedule
from django_mqlite.testing import FakeClock, drain
from django_mqlite.workflows import Call, batch, send
from tests.neighbors.isolation.mail import sent_mail
from tests.neighbors.isolation.steps import (
    TENANTS,
    Browser,
    assert_equal,
    assert_in,
    in_each_tenant,
    message_of,
    mqlite,
    only_in_acme,
    recipe,
    run_process,
)
from tests.neighbors.isolation.tasks import approve, crash, echo, report_for

SCHEMAS = (*TENANTS, "public")


def two_hours_ago():
    return FakeClock(timezone.now() - timedelta(hours=2))


def create_hourly_schedule():
    Schedule.objects.create_schedule("report-1", every="1h", task=report_for, args=[1])


def serve_from_acme(serve):
    """Give globex and the public schema every kind of work, and let acme's process run it."""
    expected = []
    for name in SCHEMAS:
        with schema_context(name):
            run = approve.enqueue(name)
            send(run, "decision", "yes")
            expected += [
                (echo.enqueue("call"), f"call in {name}"),
                (batch([Call(echo, "member")], then=Call(echo, "then")), f"then in {name}"),
                (run, [name, "yes"]),
            ]
    with two_hours_ago(), schema_context("globex"):
        create_hourly_schedule()

    with schema_context("acme"):
        serve()
        assert_equal(connection.schema_name, "acme")

    assert_equal([message_of(result).result for result, _ in expected], [v for _, v in expected])
    assert_in(["globex", 1], [tick.result for tick in report_for.calls])


def run_worker():
    output = run_process("runworker", "--burst")
    assert_equal(output.code, 0, output.text)


def check_drain():
    serve_from_acme(lambda: drain(schedules=True, raise_errors=True))


def check_worker():
    serve_from_acme(run_worker)


def check_reaper():
    with two_hours_ago(), schema_context("globex"):
        abandoned = echo.enqueue("its worker dies")
        Message.objects.claim("default")
        due = echo.using(run_after="1h").enqueue("due")
        expired = echo.using(ttl="1h").enqueue("expired")
        create_hourly_schedule()

    with schema_context("acme"):
        output = run_process("runreaper", "--once")

    assert_equal(output.code, 0, output.text)
    assert_in(message_of(abandoned).state, ("active", "scheduled"))
    assert_equal(message_of(due).state, "active")
    assert_equal(Message.objects.filter(message_id=expired.id, state="active").count(), 0)
    assert_equal({tick.properties["schema"] for tick in report_for.calls}, {"globex"})


def check_health():
    def problems():
        output = mqlite("health", "--json")
        assert_equal(output.code, 1, output.text)
        return {(p["code"], p["queue"], p["schedule"]) for p in json.loads(output.text)["details"]}

    with schema_context("globex"):
        echo.enqueue("no worker takes this")
        send_webhook.enqueue(1, {})
        send_webhook.enqueue(1, {})
        Message.objects.claim("webhooks")[0].defer()
        create_hourly_schedule()

    with FakeClock(timezone.now() + timedelta(hours=2)):  # long after the last worker's poll
        expected = problems()
        with schema_context("acme"):
            assert_equal(problems(), expected)
        assert_equal(Browser("acme").get("/health/queues/").status_code, 503)

    assert {("unserved", "default", ""), ("stuck", "webhooks", "")} <= expected, expected
    assert any(schedule.startswith("report-1") for *_, schedule in expected), expected


def check_failure_mail_reaches_only_admins():
    with schema_context("globex"):
        crash.enqueue()

    with schema_context("acme"):
        run_worker()

    assert_equal({address for mail in sent_mail() for address in mail["to"]}, {"ops@example.com"})
    assert any("a bug in globex" in mail["body"] for mail in sent_mail()), sent_mail()
    assert_equal(in_each_tenant(lambda _: Message.objects.count()), {"globex": 1, "acme": 0})


def check_test_case_of_the_webhooks_page():
    """It patches the transport. globex's call has the group of the test's endpoint."""
    with schema_context("globex"):
        send_webhook.using(run_after="30d").enqueue(1, {})
    tests = defaultTestLoader.loadTestsFromTestCase(
        recipe("webhooks.md", "drain()")["WebhookTests"]
    )

    setup_test_environment()
    try:
        with only_in_acme():
            outcome = TextTestRunner(report := StringIO()).run(tests)
    finally:
        teardown_test_environment()

    assert_equal((outcome.testsRun, outcome.wasSuccessful()), (1, True), report.getvalue())

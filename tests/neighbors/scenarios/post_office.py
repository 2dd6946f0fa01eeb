"""Alerts and queued mail that django-post-office takes over."""

from unittest.mock import patch

from django.core import mail
from django.core.mail.backends import locmem
from django.core.management import call_command
from post_office.mail import send_queued
from post_office.models import Email

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.monitoring.alerts import Alerts, announcer
from django_mqlite.queue.workers import register
from django_mqlite.testing import FakeClock
from tests.support.operations import record


def check_for(minutes, clock):
    """Let a worker check every minute while a message waits in a queue that nobody serves."""
    announcer.FIRST_RETRY_DELAY = 0
    enqueue("jobs", None)
    for _ in range(minutes):
        clock.advance(61)
        register("default", record(alerts=True, queues=()))
        alerts = Alerts("default", "w1")
        alerts._is_first = False
        alerts.poll()
        alerts.close()


def refused_alert():
    with FakeClock() as clock:
        with patch.object(locmem.EmailBackend, "send_messages", side_effect=OSError):
            check_for(1, clock)
        check_for(15, clock)
    (sent,) = mail.outbox
    assert "problem unserved has begun: jobs" in sent.subject


def alert():
    with FakeClock() as clock:
        check_for(15, clock)
    (subject,) = Email.objects.values_list("subject", flat=True)
    assert "problem unserved has begun: jobs" in subject


def queued_mail():
    mail.send_mail("Your order", "Thank you.", None, ["ann@example.com"])
    call_command("runworker", "--burst", "--queues=mqlite-mail")
    send_queued(processes=1)
    assert [(sent.subject, sent.to) for sent in mail.outbox] == [
        ("Your order", ["ann@example.com"])
    ]
    assert not Message.objects.exclude(state="completed").exists()

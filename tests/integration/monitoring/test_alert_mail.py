"""An alert is mailed until a real SMTP server accepts it, and then never again."""

import logging
import socket
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest
from aiosmtpd.controller import Controller
from django.core.mail import mail_admins
from django.utils.log import AdminEmailHandler

from django_mqlite import enqueue
from django_mqlite.monitoring.alerts import announcer, mail
from django_mqlite.monitoring.alerts.stored import record_mail, update_alerts
from django_mqlite.queue.workers import register
from tests.integration.monitoring.test_problems import LATE, check, record
from tests.integration.monitoring.test_production import Inbox

pytestmark = [pytest.mark.django_db, pytest.mark.rule("29.5")]

SMTP = "django.core.mail.backends.smtp.EmailBackend"


class BackgroundHandler(AdminEmailHandler):
    def send_mail(self, *args, **kwargs):
        sender = ThreadPoolExecutor()
        sender.submit(super().send_mail, *args, **kwargs)
        sender.shutdown(wait=False)


class OwnSender(AdminEmailHandler):
    def send_mail(self, *args, **kwargs):
        mail_admins(*args, **kwargs)


class WithBrokenChat(AdminEmailHandler):
    def send_mail(self, *args, **kwargs):
        super().send_mail(*args, **kwargs)
        raise ConnectionError


@pytest.fixture
def inbox(settings, admins, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host, port = probe.getsockname()
    settings.MAILERS = {"default": {"BACKEND": SMTP, "OPTIONS": {"host": host, "port": port}}}
    monkeypatch.setattr(announcer, "FIRST_RETRY_DELAY", 0)
    server = Controller(Inbox(), hostname=host, port=port)
    server.start()
    yield server.handler
    server.stop()


@pytest.fixture
def check_after(queue, clock):
    """Plant a problem; return a function that lets a new worker check after some seconds."""
    enqueue("jobs", None)

    def check_after(*pauses):
        for seconds in pauses:
            clock.advance(seconds)
            register("default", record(alerts=True, queues=()))
            check("w1")

    return check_after


@pytest.mark.parametrize("kind", [AdminEmailHandler, BackgroundHandler, OwnSender, WithBrokenChat])
@pytest.mark.parametrize("logger", ["django", "django_mqlite"])
def test_refused_alert_is_logged_and_arrives_once(
    inbox, check_after, monkeypatch, caplog, logger, kind
):
    if kind is OwnSender:
        monkeypatch.setattr(mail, "HANDOVER_TIMEOUT", 0)
    handler = kind()
    handler.setLevel(logging.ERROR)
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [handler])
    inbox.refusals = 3

    check_after(61, 15)
    assert inbox == []
    check_after(15, 15, 4_000)

    (alert,) = inbox.to("ops@example.com")
    assert "problem unserved has begun: jobs" in alert
    assert caplog.text.count("was not mailed: SMTPDataError(451") == 3
    assert [line.levelname for line in caplog.records].count("ERROR") == 1


def test_alert_that_post_office_stores_for_later_is_not_repeated(inbox, check_after, monkeypatch):
    stored = []
    monkeypatch.setattr(f"{SMTP}.__module__", "post_office.backends")
    monkeypatch.setattr(f"{SMTP}.send_messages", lambda backend, emails: stored.extend(emails) or 0)

    check_after(61, 15, 15, 4_000)

    assert len(stored) == 1


def test_alert_that_the_backend_does_not_send_is_repeated(inbox, check_after, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(f"{SMTP}.send_messages", lambda backend, emails: 0)
        check_after(61)
    assert "was not mailed: RuntimeError('the email backend has sent nothing')" in caplog.text

    check_after(15, 15, 4_000)

    assert len(inbox) == 1


def test_handler_with_its_own_channel_gets_the_alert_once(inbox, check_after, monkeypatch):
    class Chat(AdminEmailHandler):
        def send_mail(self, subject, *args, **kwargs):
            posted.append(subject)

    posted = []
    monkeypatch.setattr(mail, "HANDOVER_TIMEOUT", 0)
    monkeypatch.setattr(logging.getLogger("django_mqlite.health"), "handlers", [Chat()])

    check_after(61, 4_000)

    assert (posted, inbox) == (["ERROR: problem unserved has begun: jobs"], [])


@pytest.mark.parametrize("place", ["logger", "handler"])
def test_filter_of_the_project_can_mute_an_alert(inbox, check_after, monkeypatch, place):
    places = {"logger": logging.getLogger("django_mqlite.health"), "handler": AdminEmailHandler()}
    monkeypatch.setattr(places["logger"], "handlers", [places["handler"]])
    monkeypatch.setattr(places[place], "filters", [lambda line: line.queue != "jobs"])
    inbox.refusals = 1

    check_after(61, 4_000)

    assert inbox.refusals == 1


@pytest.mark.parametrize("last", [True, OSError])
def test_rate_limit_only_delays_a_retry(inbox, check_after, monkeypatch, last):
    handler = AdminEmailHandler()
    handler.setLevel(logging.ERROR)
    handler.addFilter(Mock(filter=Mock(side_effect=[True, False, False, last])))
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [handler])
    inbox.refusals = 1

    check_after(61, 15, 15, 4_000)

    assert len(inbox) == 1


def changes(*problems):
    return update_alerts("default", problems, max_age_ms=60_000)


@pytest.mark.parametrize(("seconds", "retried"), [(119, []), (120, [LATE]), (-7_200, [LATE])])
def test_mail_without_an_answer_is_repeated_by_one_worker(clock, seconds, retried):
    assert changes(LATE).to_mail == [LATE]

    clock.advance(seconds)

    assert [*changes(LATE).to_retry, *changes(LATE).to_retry] == retried


@pytest.mark.parametrize("is_accepted", [False, True])
def test_only_an_accepted_mail_delays_the_next_one(clock, is_accepted):
    changes(LATE)
    record_mail("default", LATE, is_accepted=is_accepted)
    changes()
    clock.advance(30)
    assert changes().ended

    assert changes(LATE).to_mail == ([] if is_accepted else [LATE])


def test_retries_slow_down_to_one_in_five_minutes(clock):
    changes(LATE)
    clock.advance(86_400)
    record_mail("default", LATE, is_accepted=False)

    clock.advance(299)
    assert not changes(LATE).to_retry
    clock.advance(1)
    assert changes(LATE).to_retry == [LATE]

"""Transactions, settings, and the callers whose mail bypasses the queue."""

import logging
from contextlib import contextmanager
from smtplib import SMTPDataError

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.core.mail.backends import locmem, smtp
from django.core.mail.backends.base import BaseEmailBackend
from django.db import Error, transaction
from django.test import override_settings
from django.utils.log import AdminEmailHandler

from django_mqlite.extensions import extensions
from django_mqlite.extensions.mail import MAIL_BACKEND
from django_mqlite.mail import EmailBackend
from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.alerts.failure_mails import FailureMails
from django_mqlite.testing import drain

from .conftest import (
    ANN,
    BOB,
    LOST,
    SECRET,
    SMTP_BACKEND,
    send,
    smtp_settings,
    uses_deprecated_api,
)

pytestmark = pytest.mark.usefixtures("queued")

LOCMEM = "django.core.mail.backends.locmem.EmailBackend"


@pytest.fixture(autouse=True)
def _admins(settings):
    settings.ADMINS = [BOB]


@contextmanager
def broken_transaction():
    with transaction.atomic():
        transaction.set_rollback(True)
        yield


@pytest.mark.sample
def test_only_committed_mail_is_sent(server):
    with transaction.atomic():
        send(BOB)
        transaction.set_rollback(True)
    with transaction.atomic():
        assert send(ANN) == 1

    drain()

    assert server.recipients == [[ANN]]


@pytest.mark.sample
def test_queue_limits_the_rate_and_retains_no_content(server, settings):
    settings.MQLITE = {"QUEUES": {MAIL_QUEUE: {"rate": "1/min", "retain_completed": "1d"}}}
    Queue.objects.sync()
    send(ANN)
    send(BOB)

    drain(retries=False)

    assert server.recipients == [[ANN]]
    sent, waiting = Message.objects.order_by("pk")
    assert (sent.state, waiting.state) == ("completed", "active")
    assert SECRET.encode() not in bytes(sent.body)


@uses_deprecated_api
def test_fail_silently_hides_only_the_errors_of_the_caller(server):
    server.replies["DATA"] = ["451 Later"]
    with broken_transaction():
        assert send(BOB, fail_silently=True) == 0
        with pytest.raises(Error):
            send(BOB)

    assert send(fail_silently=True) == 1
    drain()

    assert server.recipients == [[ANN]]


@pytest.mark.sample
def test_mail_to_admins_survives_a_broken_transaction(server):
    with broken_transaction():
        mail.mail_admins("Failure", "Traceback")

    assert server.recipients == [[BOB]]


def test_mail_to_managers_is_queued_even_if_they_are_the_admins(server, settings):
    settings.MANAGERS = settings.ADMINS

    mail.mail_managers("New order", "17")

    assert server.recipients == []
    assert len(drain()) == 1


class OwnHandler(logging.Handler):
    def emit(self, record):
        send(BOB)


@pytest.mark.parametrize("handler", [AdminEmailHandler, OwnHandler])
def test_report_about_a_failed_mail_causes_no_loop(server, monkeypatch, handler):
    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [handler()])
    server.replies["DATA"] = ["550 No"] * 50
    send()

    assert len(drain()) == 1
    FailureMails("default").close()
    assert drain() == []
    assert server.offered[1].rcpt_tos == [BOB]
    assert len(server.offered) < 5


@uses_deprecated_api
def test_connection_options_are_used_and_not_stored(server, use_backend):
    use_backend(SMTP_BACKEND, host="127.0.0.1", port=server.port, username="shop", password="x")

    send(ANN, auth_user="", auth_password="")  # the server supports no login
    with mail.get_connection(username="") as connection:
        send(BOB, connection=connection)

    assert server.recipients == [[ANN], [BOB]]
    assert not Message.objects.exists()


def test_coroutine_queues_mail_only_through_sync_to_async(server, caplog):
    async def view():
        await sync_to_async(send)(ANN)
        send(BOB)

    async_to_sync(view)()
    drain()

    assert server.recipients == [[BOB], [ANN]]
    assert caplog.text.count("bypasses the queue") == 1


def test_outbox_has_the_attributes_of_the_mail(use_backend):
    use_backend(LOCMEM)
    send(html_message="<p>Hi</p>")

    drain()

    assert mail.outbox[0].alternatives[0].content == "<p>Hi</p>"


@uses_deprecated_api
@pytest.mark.parametrize("path", [LOCMEM, "django.core.mail.backends.dummy.EmailBackend"])
def test_mail_that_bypasses_the_queue_takes_the_arguments_of_django(use_backend, path):
    use_backend(path)

    mail.mail_admins("Failure", "Traceback", fail_silently=True)
    assert send(auth_user="shop", auth_password="x", fail_silently=True) == 1

    assert len(mail.outbox) == (2 if path == LOCMEM else 0)


@uses_deprecated_api
def test_fail_silently_hides_the_refusal_of_an_error_report(server):
    server.replies["DATA"] = ["550 No"] * 2

    mail.mail_admins("Failure", "Traceback", fail_silently=True)
    with pytest.raises(SMTPDataError):
        mail.mail_admins("Failure", "Traceback")


CREDENTIALS = {
    "password": "hunter2", "password1": b"hunter2", "apiKey": "hunter2",
    "auth": ("shop", "hunter2"), "account": {"logins": [{"secret": "hunter2"}]},
    "esp_extra": {"server_token": "hunter2"},
}  # fmt: skip


@pytest.mark.parametrize("name", CREDENTIALS)
def test_credential_in_an_attribute_is_not_stored(use_backend, name):
    use_backend(LOCMEM)
    email = mail.EmailMessage(to=[ANN])
    vars(email).update({name: CREDENTIALS[name], "author": "Bob", "password_url": "/reset/"})

    email.send()

    assert f'"{name}"'.encode() not in bytes(Message.objects.get().body)
    drain()
    assert (mail.outbox[0].author, mail.outbox[0].password_url) == ("Bob", "/reset/")


class OwnBackend(locmem.EmailBackend):
    pass


@pytest.mark.parametrize(
    ("path", "name", "is_queued"),
    [
        (f"{__name__}.OwnBackend", "password", False),
        ("anymail.backends.test.EmailBackend", "esp_extra", False),
        ("anymail.backends.test.EmailBackend", "password", True),
    ],
)
def test_credential_that_the_backend_may_need_bypasses_the_queue(
    use_backend, path, name, is_queued
):
    use_backend(path)
    email = mail.EmailMessage(to=[ANN])
    setattr(email, name, CREDENTIALS[name])

    email.send()

    assert Message.objects.exists() == is_queued
    assert [getattr(sent, name) for sent in mail.outbox] == [CREDENTIALS[name]] * (not is_queued)


class Wrapper(BaseEmailBackend):
    def __init__(self, **options):
        self._inner = smtp.EmailBackend(**options)

    def send_messages(self, emails):
        return self._inner.send_messages(emails)


@uses_deprecated_api
def test_wrapper_receives_fail_silently(server, login):
    login(f"{__name__}.Wrapper")
    server.replies["DATA"] = ["451 Later"]

    mail.mail_admins("Failure", "Traceback", fail_silently=True)

    assert (len(server.offered), server.accepted) == (1, [])


@uses_deprecated_api
def test_wrapper_sends_few_copies_for_lost_confirmations(server, login):
    login(f"{__name__}.Wrapper")
    server.replies["DATA"] = [LOST] * 9
    send()

    drain()

    assert server.recipients == [[ANN]] * 3


class Looping(BaseEmailBackend):
    def send_messages(self, emails):
        return EmailBackend().send_messages(emails)


class Counting(locmem.EmailBackend):
    """A backend that returns 0 while its provider is down."""

    is_down = True

    def send_messages(self, emails):
        return 0 if self.is_down else super().send_messages(emails)


class PostOffice(Counting):
    __module__ = "post_office.backends"


def test_mails_for_which_the_backend_returns_0_arrive_later(use_backend, monkeypatch, clock):
    use_backend(f"{__name__}.Counting")
    for _ in range(6):
        send()
    assert {message.state for message in drain(retries=False)} == {"scheduled"}

    monkeypatch.setattr(Counting, "is_down", False)
    clock.advance(3_600)
    drain()

    assert len(mail.outbox) == 6


def test_mail_that_post_office_stores_for_later_is_finished(use_backend, caplog):
    caplog.set_level("INFO", "django_mqlite")
    use_backend(f"{__name__}.PostOffice")
    send()

    assert [message.state for message in drain()] == ["completed"]
    assert "has not sent it yet" in caplog.text
    assert "was sent" not in caplog.text


@pytest.mark.parametrize(
    ("name", "state"), [("Looping", "scheduled"), ("PostOffice", "dead_lettered")]
)
def test_mail_is_kept_if_the_real_backend_does_not_send(use_backend, settings, name, state):
    settings.POST_OFFICE = {"DEFAULT_PRIORITY": "now"}
    use_backend(f"{__name__}.{name}")
    send()

    assert [message.state for message in drain(retries=False)] == [state]


def test_backend_that_no_setting_names_refuses_mail(server, monkeypatch):
    monkeypatch.delitem(extensions, "mqlite_mail")

    with (
        override_settings(**smtp_settings(server, SMTP_BACKEND)),
        pytest.raises(ImproperlyConfigured, match="No worker would send"),
    ):
        EmailBackend().send_messages([mail.EmailMessage(to=[ANN])])


def test_waiting_mail_is_sent_after_the_backend_is_turned_off(server):
    send()

    with override_settings(**smtp_settings(server, SMTP_BACKEND)):
        drain()

    assert server.recipients == [[ANN]]


def test_each_mailer_has_its_own_real_backend(server, settings):
    news = {"BACKEND": MAIL_BACKEND, "OPTIONS": {"backend": LOCMEM}}
    settings.MAILERS = {**settings.MAILERS, "news": news}
    send(ANN)
    send(BOB, using="news")

    assert len(drain()) == 2
    assert (server.recipients, mail.outbox[0].to) == ([[ANN]], [BOB])

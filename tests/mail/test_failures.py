"""The replies of an SMTP server neither lose nor double a mail."""

import logging
import socket
from datetime import timedelta

import pytest
import time_machine

from django_mqlite import enqueue
from django_mqlite.mail import servers, smtp
from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain

from .conftest import ANN, BOB, EVE, HANG, SECRET, SMTP_BACKEND, parsed, send

pytestmark = [pytest.mark.usefixtures("queued"), pytest.mark.any_database]


def test_retry_has_the_same_message_id_and_the_date_of_the_call(server):
    server.replies["DATA"] = ["451 Later"]
    with time_machine.travel("2020-06-01"):
        send()

    drain()

    first, second = server.offered
    assert first.content == second.content
    assert parsed(second)["Date"].datetime.year == 2020
    assert server.accepted == [second]


@pytest.mark.parametrize("step", [ANN, "DATA"])
def test_5xx_makes_a_dead_letter_and_logs_no_personal_data(server, caplog, step):
    caplog.set_level(logging.DEBUG, "django_mqlite")
    server.replies[step] = ["450 Later", "550 Unknown user"]
    send()

    drain()

    letter = Message.objects.get()
    assert (letter.dead_letter_reason, letter.delivery_count) == ("MailRefused", 2)
    assert "Unknown user" in letter.errors[-1]["traceback"]
    logged = str([vars(record) for record in caplog.records])
    assert "SMTP 550" in logged
    assert f"mail #{letter.pk} of mqlite-mail will be retried: " in logged
    assert ANN not in logged
    assert SECRET not in logged


def test_error_of_the_backend_is_logged_with_frames_but_no_text(server, caplog, monkeypatch):
    def broken(*args, **kwargs):
        raise KeyError(ANN)

    monkeypatch.setattr("smtplib.SMTP.connect", broken)
    send()

    drain(retries=False)

    assert "in broken" in caplog.text
    assert ANN not in caplog.text


@pytest.mark.sample
def test_partly_refused_mail_reaches_each_recipient_once(server):
    server.replies = {BOB: ["450 Later"] * 2, EVE: ["550 Unknown"] * 9}
    send(ANN, f"{'Böb ' * 30}<{BOB}>", EVE)

    drain()
    assert server.recipients == [[ANN], [BOB]]
    assert Message.objects.get().dead_letter_reason == "MailRefused"
    server.replies.clear()
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()

    assert server.recipients == [[ANN], [BOB], [EVE]]
    assert len({envelope.content for envelope in server.accepted}) == 1


def test_shutdown_between_recipients_retries_all(server):
    server.replies[BOB] = ["421 Closing"]
    send(ANN, BOB, EVE)

    drain()

    assert server.recipients == [[ANN, BOB, EVE]]


@pytest.mark.sample
def test_repeated_recipient_is_retried(server):
    server.replies[ANN] = ["450 Later"] * 2
    send(ANN, ANN)

    drain()

    assert server.recipients == [[ANN]]


def test_error_on_quit_does_not_repeat_the_mail(server):
    server.replies["QUIT"] = ["221 " + "x" * 9_000]  # smtplib raises for such a long line
    send()

    drain(raise_errors=True)

    assert server.recipients == [[ANN]]


def test_hanging_server_times_out(server, monkeypatch):
    monkeypatch.setattr(smtp, "REPLY_TIMEOUT", 0.05)
    server.replies["DATA"] = [HANG]
    send()

    drain(retries=False)

    assert Message.objects.get().state == "scheduled"


def test_server_without_a_greeting_times_out(use_backend, monkeypatch):
    monkeypatch.setattr(servers, "CONNECT_TIMEOUT", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        use_backend(SMTP_BACKEND, host="127.0.0.1", port=silent.getsockname()[1])
        send()

        drain(retries=False)

    assert Message.objects.get().state == "scheduled"


@pytest.mark.parametrize("queues", [{}, {MAIL_QUEUE: {"rate": "10/s"}}])
def test_mail_survives_a_long_outage(server, clock, settings, queues):
    settings.MQLITE = {"QUEUES": queues}
    Queue.objects.sync()
    server.replies[ANN], start = ["421 Down"] * 99, clock.now
    send()

    drain()

    assert clock.now - start > timedelta(hours=45)
    assert server.recipients == [[ANN]]


def test_mail_in_another_queue_is_not_sent(server, queue):
    send()
    enqueue(queue.name, bytes(Message.objects.get().body), content_type=MAIL)

    (message,) = drain(queue.name)

    assert (message.state, server.offered) == ("dead_lettered", [])

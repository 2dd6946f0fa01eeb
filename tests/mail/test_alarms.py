"""The addresses that visitors enter raise no alarm, unlike a fault of the server or the sender."""

import logging

import pytest
from django.core.mail import send_mail

from django_mqlite.monitoring.health import find_problems
from django_mqlite.queue.workers import register
from django_mqlite.testing import drain
from tests.support.operations import record

from .conftest import ANN, BOB, EVE, send, unsent

pytestmark = [pytest.mark.usefixtures("queued", "as_worker"), pytest.mark.any_database]


def alarms(clock):
    for _ in range(3):
        clock.advance(1_000)
        drain(retries=False)
    register("default", record(queues=("mqlite-mail",)))
    assert unsent()
    return [problem.code for problem in find_problems("default")]


def refuse(server, step, reply):
    for address in (ANN, BOB, EVE):
        server.replies[address if step == "RCPT" else step] = [reply] * 99
        send(address)


@pytest.mark.parametrize(
    ("step", "reply"),
    [
        ("RCPT", "550 5.1.1 Recipient address rejected"),
        ("RCPT", "550 No such user here"),
        ("RCPT", "550 Requested action not taken: mailbox unavailable"),
        ("RCPT", "501 Syntax error"),
        ("RCPT", "450 4.1.2 Recipient address rejected: Domain not found"),
        ("RCPT", "451 4.7.1 Greylisted, try again later"),
        ("RCPT", "552 5.2.2 Over quota"),
        ("MAIL", "552 Message size exceeds the maximum"),
        ("DATA", "552 5.3.4 Message too big"),
    ],
)
def test_reply_that_blames_the_input_is_no_alarm(server, clock, caplog, step, reply):
    refuse(server, step, reply)

    assert alarms(clock) == []
    assert max(line.levelno for line in caplog.records) == logging.WARNING


@pytest.mark.parametrize(
    ("step", "reply"),
    [
        ("RCPT", "554 5.7.1 Relay access denied"),
        ("RCPT", "550 Mailbox unavailable: unable to relay"),
        ("RCPT", "451 4.3.0 Temporary lookup failure"),
        ("RCPT", "550 5.1.1 Sender address rejected: User unknown"),
        ("RCPT", "550 Not here"),
        ("MAIL", "550 5.1.1 User unknown"),
        ("DATA", "554 5.2.2 mailbox full"),  # that of the sender
    ],
)
def test_any_other_reply_is_an_alarm(server, clock, step, reply):
    refuse(server, step, reply)

    assert alarms(clock) == ["task_fails"]


@pytest.mark.parametrize(
    "address", ["ann@", "ann@example.com, bob@example.com", "änn@example.com", "ann@exa mple..com"]
)
def test_malformed_recipient_is_no_alarm(server, clock, address):
    for _ in range(3):
        send(address)

    assert alarms(clock) == []


def test_malformed_sender_is_an_alarm(clock):
    for _ in range(3):
        send_mail("Welcome", "", "a@example.com, b@example.com", [ANN])

    assert alarms(clock) == ["task_fails"]

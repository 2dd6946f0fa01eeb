"""The addresses that visitors enter raise no alarm, unlike a fault of the server or the sender."""

import logging
from types import SimpleNamespace

import pytest
from anymail.message import AnymailRecipientStatus, AnymailStatus
from django.core.mail import send_mail

from django_mqlite.mail.attempt import _anymail_attempt
from django_mqlite.mail.failures import failure_of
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
        ("RCPT", "501 5.5.2 Helo command rejected: Invalid name"),
        ("RCPT", "550 Sender is over quota"),
        ("RCPT", "550 5.7.1 Mailbox unavailable: your IP address is on a block list"),
        ("DATA", "452 4.3.1 Queue size exceeded"),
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


def http(status, text):
    return SimpleNamespace(status_code=status, text=text)


def ses(text):
    return {"ResponseMetadata": {}, "Error": {"Code": "MessageRejected", "Message": text}}


@pytest.mark.parametrize(
    ("response", "is_expected"),
    [
        (http(413, ""), True),
        (http(422, "Invalid 'To' address"), True),
        (http(422, "Invalid 'From' address"), False),
        (http(401, "Unknown user"), False),
        (ses("Message too large"), True),
        (ses("Email address is not verified"), False),
    ],
)
def test_refusal_of_a_provider_is_judged_by_its_cause(response, is_expected):
    assert failure_of(Exception(), response).is_expected == is_expected


@pytest.mark.parametrize(("reason", "is_expected"), [("hard-bounce", True), ("unsigned", False)])
def test_rejected_status_is_expected_unless_it_is_about_the_account(reason, is_expected):
    status = AnymailStatus()
    status.esp_response = http(200, f'[{{"reject_reason": "{reason}"}}]')
    status.set_recipient_status({ANN: AnymailRecipientStatus("1", "rejected")})

    attempt = _anymail_attempt(SimpleNamespace(anymail_status=status), None, provider="Mandrill")

    assert attempt.failure.is_expected == is_expected

"""Codes and the stage of an attempt decide its outcome. The names in a reply never do."""

import socket
from threading import Thread

import pytest
from django.core.mail.backends import smtp
from django.core.mail.backends.base import BaseEmailBackend

from django_mqlite.models import Message
from django_mqlite.testing import drain

from .conftest import ANN, DROP, LOST, send, unsent, uses_deprecated_api

pytestmark = pytest.mark.usefixtures("login")

NAMES = (
    "acme-limited.example", "Family Limited", "mx.quota.example[5.2.2.1]:25", "size.example",
    "https://example.com/a,(limit)?size=5.1.1", "example.com/over-quota", "http://wiki/paused",
    '"rate limit"@example.com', "quota'n@example.com", "<credits>", "5.1.1.example", "5.1.1.9",
)  # fmt: skip
EXCHANGE = "554 5.2.0 STOREDRV.Submission.Exception:"
ACCOUNT_FAULTS = (
    "550 5.4.5 Tageskontingent erreicht",
    "550 5.4.5 Daily size used up",
    "550 5.1.8 Access denied, bad outbound sender",
    "550 5.4.6 Unusual sending activity detected. See https://example.com/rates-and-limits.html",
    "550 5.7.1 Mail from 192.0.2.1 has been rate limited.",
    "550 Sending limited for this account",
    r'550 {"message":"Sending failed.\nQuota exceeded"}',
    "550 {'to':'a@b.example','error':'quota_exceeded'}",
    "550 Sendelimit erreicht",
    "550 Ratelimit(example.com)",
    f"{EXCHANGE}SendAsDeniedException.MapiExceptionSendAsDenied; Failed to process message",
    f"{EXCHANGE}SubmissionQuotaExceededException; Failed to process message",
)


def states_after(server, step, replies):
    states = {}
    for reply in replies:
        server.replies[step] = [reply]
        send()
        (message,) = drain(retries=False)
        states[reply] = message.state
    return states


@pytest.mark.parametrize("step", [ANN, "DATA"])
@pytest.mark.parametrize(
    ("reply", "state"), [("550 No mail for", "dead_lettered"), ("550 No credits at", "scheduled")]
)
def test_name_in_a_reply_does_not_change_the_outcome(server, step, reply, state):
    replies = [f"{reply} {name}" for name in NAMES]

    assert states_after(server, step, replies) == dict.fromkeys(replies, state)


@pytest.mark.parametrize("step", [ANN, "DATA"])
def test_fault_of_the_account_keeps_a_single_mail(server, step):
    assert states_after(server, step, ACCOUNT_FAULTS) == dict.fromkeys(ACCOUNT_FAULTS, "scheduled")


class Wrapper(BaseEmailBackend):
    """A backend that hides its SMTP connection."""

    def __init__(self, **options):
        self._inner = smtp.EmailBackend(**options)

    def send_messages(self, emails):
        return self._inner.send_messages(emails)


@uses_deprecated_api
@pytest.mark.parametrize(
    ("step", "reply", "copies", "left"),
    [("MAIL", DROP, 1, {}), (ANN, DROP, 1, {}), ("DATA", LOST, 3, {"MailUnconfirmed": [ANN]})],
)
def test_hidden_connection_leaves_doubt_only_after_the_data(
    server, login, step, reply, copies, left
):
    login(f"{__name__}.Wrapper")
    server.replies[step] = [reply] * 4
    send()

    drain()

    assert (len(server.accepted), unsent()) == (copies, left)


@uses_deprecated_api
def test_hidden_connection_without_a_greeting_leaves_no_doubt(use_backend):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        use_backend(f"{__name__}.Wrapper", host="127.0.0.1", port=port, timeout=0.05)
        send()

        drain(retries=False)

    assert Message.objects.get().error_class == "SMTPServerDisconnected"


def test_reset_during_the_handshake_leaves_no_doubt(use_backend, monkeypatch):
    def reset():
        with listener.accept()[0] as client:
            client.recv(1)  # closing with unread data resets the connection

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        Thread(target=reset, daemon=True).start()
        url = f"https://127.0.0.1:{listener.getsockname()[1]}/"
        use_backend("anymail.backends.mailgun.EmailBackend", api_key="k", api_url=url)
        send()

        drain(retries=False)

    assert Message.objects.get().error_class == "AnymailRequestsAPIError"

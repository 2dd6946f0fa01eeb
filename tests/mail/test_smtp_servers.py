"""Servers that misbehave: a recipient has one copy, or else is waiting or in a dead letter."""

import logging
from itertools import chain

import pytest
from django.core.mail import EmailMessage
from django.core.mail.backends import smtp

from django_mqlite.message.mail import MAIL, MAIL_QUEUE, read_envelope
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue.upkeep.sweeps import interrupt
from django_mqlite.testing import drain
from tests.support.operations import claim_one, reap

from .conftest import ANN, BOB, DROP, EVE, LATE, LOST, SECRET, parsed, send, unsent

pytestmark = [pytest.mark.usefixtures("login"), pytest.mark.any_database]

ALL = [ANN, BOB, EVE]
ALWAYS, A_WHILE = 999, 5
QUOTA = "550 5.4.5 Daily user sending limit exceeded"
SEND_AS = "554 5.2.252 SendAsDenied; not allowed to send as shop@example.com"
EXCHANGE_QUOTA = "554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException"


def to_all(reply, times):
    return {address: [reply] * times for address in ALL}


SERVERS = {  # the replies, and the recipients who end in a dead letter
    "wrong password": ({"AUTH": ["535 5.7.8 Invalid"] * A_WHILE}, []),
    "too many logins": ({"AUTH": ["454 4.7.0 Later"] * A_WHILE}, []),
    "login required": ({"MAIL": ["530 5.7.0 Log in"] * A_WHILE}, []),
    "sender not allowed": ({"MAIL": ["553 5.7.1 Not owned by user"] * A_WHILE}, []),
    "quota at the sender": ({"MAIL": [QUOTA] * A_WHILE}, []),
    "quota at the recipients": (to_all(QUOTA, A_WHILE), []),
    "quota at the data": ({"DATA": [QUOTA, EXCHANGE_QUOTA]}, []),
    "quota after one recipient": ({BOB: [QUOTA] * A_WHILE, EVE: [QUOTA] * 2}, []),
    "sender refused at the data": ({"DATA": [SEND_AS, "550 No verified Sender Identity"]}, []),
    "daily recipients": (to_all("550 Daily recipient limit exceeded", 2), []),
    "full mailbox at the data": ({"DATA": ["552 5.2.2 Mailbox full"]}, []),
    "relay denied": (to_all("554 5.7.1 Relay access denied", A_WHILE), []),
    "greylisting": (to_all("450 4.2.0 Greylisted", A_WHILE), []),
    "full mailbox": ({BOB: ["552 5.2.2 Mailbox full"] * A_WHILE}, []),
    "hangs up at the sender": ({"MAIL": [DROP] * A_WHILE}, []),
    "hangs up at a recipient": ({BOB: [DROP] * A_WHILE}, []),
    "hangs up twice at the data": ({"DATA": [DROP, "451 Later", DROP, "451 Later"]}, []),
    "hangs up at the end": ({"QUIT": [DROP]}, []),
    "limit with the old code": ({BOB: ["552 Too many recipients"]}, []),
    "unknown user": ({BOB: ["550 5.1.1 Unknown in relay table"] * ALWAYS}, [BOB]),
    "unknown and greylisted": ({ANN: ["550 No"] * ALWAYS, BOB: ["450 Later"] * 3}, [ANN]),
    "unknown users": (to_all("550 <quota@limit.example> is unknown", ALWAYS), ALL),
    "spam": ({"DATA": ["550 5.7.1 Spam"]}, ALL),
    "announced size": ({"MAIL": ["552 5.3.4 Message size exceeds fixed limit"]}, ALL),
    "real size": ({"DATA": ["552 Message size limit exceeded"]}, ALL),
}


@pytest.mark.parametrize("keeps_connections", [False, True])
@pytest.mark.parametrize("name", SERVERS)
def test_recipient_has_one_copy_or_a_dead_letter(server, request, caplog, name, keeps_connections):
    caplog.set_level(logging.INFO, "django_mqlite")
    if keeps_connections:
        request.getfixturevalue("as_worker")
    replies, dead = SERVERS[name]
    server.replies = {key: list(values) for key, values in replies.items()}
    send(*ALL)

    drain()

    assert sorted(chain(*server.recipients)) == [address for address in ALL if address not in dead]
    assert unsent() == ({"MailRefused": dead} if dead else {})
    assert "@example.com" not in caplog.text


def test_unknown_address_is_not_retried_with_a_full_mailbox(server):
    server.replies = {BOB: ["550 Unknown"] * 9, EVE: ["552 5.2.2 Mailbox full"] * 9}
    send(*ALL, "bob@")

    drain(retries=False)

    assert unsent() == {"waiting": [EVE], "MailRefused": [BOB, "bob@"]}


def test_remainder_is_stored_with_its_own_version(server):
    server.replies[BOB] = ["450 Later"] * 2
    send(ANN, BOB)
    assert read_envelope(bytes(Message.objects.get().body))["version"] == 1

    drain(retries=False)

    assert read_envelope(bytes(Message.objects.get().body))["version"] == 2


def test_record_of_a_sent_mail_is_never_sent(server):
    Queue.objects.configure(MAIL_QUEUE, retain_completed="1d")
    send()
    drain()
    Message.objects.enqueue(MAIL_QUEUE, bytes(Message.objects.get().body), content_type=MAIL)

    (copy,) = drain()

    assert (copy.state, server.recipients) == ("dead_lettered", [[ANN]])


def test_slow_confirmation_outlasts_the_timeout_of_the_project(server, login):
    login(timeout=0.3)
    server.replies["DATA"] = [LATE] * 9
    send()

    drain()

    assert (server.recipients, unsent()) == ([[ANN]], {})


@pytest.mark.sample
def test_lost_confirmations_end_after_three_copies(server):
    server.replies["DATA"] = [LOST, "451 Later"] * 9
    send()

    drain()
    assert (server.recipients, unsent()) == ([[ANN]] * 3, {"MailUnconfirmed": [ANN]})
    assert DeadLetter.objects.get().error_class == "MailUnconfirmed"

    server.replies["DATA"] = ["451 Later", DROP]
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()
    assert (len(server.recipients), unsent()) == (4, {})


def test_lost_confirmations_are_counted_across_long_outages(server):
    server.replies["DATA"] = [LOST, *["451 Later"] * 21] * 4
    send()

    drain()

    assert (server.recipients, unsent()) == ([[ANN]] * 3, {"MailUnconfirmed": [ANN]})


def test_count_of_lost_confirmations_is_not_in_the_text(server):
    server.replies["DATA"] = [LOST, "451 Later"] * 9
    send()

    drain()

    errors = DeadLetter.objects.get().errors
    assert [error["unconfirmed"] for error in errors] == [1, 1, 2, 2, 3]
    assert errors[1]["message"] == "SMTP 451"


def test_count_that_an_earlier_release_has_stored_still_applies(server):
    server.replies["DATA"] = [LOST] * 9
    send()
    claim_one(MAIL_QUEUE).abandon(delay=0, error="SMTP 451; unconfirmed attempts: 2")

    drain()

    assert (server.recipients, unsent()) == ([[ANN]], {"MailUnconfirmed": [ANN]})


@pytest.mark.sample
def test_lost_confirmations_are_counted_for_the_remaining_recipients(server):
    server.replies = {"DATA": [LOST, LOST, "250 OK", LOST], BOB: ["250 OK"] * 2 + ["450 Later"]}
    send(ANN, BOB)

    drain()

    assert server.recipients == [[ANN, BOB], [ANN, BOB], [ANN], [BOB]]
    assert unsent() == {"MailUnconfirmed": [BOB]}


def test_server_may_distinguish_the_case_of_addresses(server):
    server.replies[ANN.title()] = ["550 Unknown"] * 2
    send(ANN, ANN.title())

    drain()

    assert (server.recipients, unsent()) == ([[ANN]], {"MailRefused": [ANN.title()]})


def test_round_that_is_greylisted_is_retried_although_the_next_is_refused(server):
    server.max_recipients, addresses = 100, [f"u{n}@example.com" for n in range(201)]
    server.replies = {address: ["450 Later"] for address in addresses[100:200]}
    server.replies[addresses[200]] = ["550 Unknown"] * 9
    EmailMessage(bcc=addresses).send()

    drain()

    assert unsent() == {"MailRefused": addresses[200:]}


@pytest.mark.sample
def test_refusal_after_a_lost_confirmation_is_not_reported_as_unsent(server):
    server.replies["DATA"] = [LOST, "550 Duplicate"]
    send()

    drain()

    assert unsent() == {"MailUnconfirmed": [ANN]}


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_mail_whose_workers_keep_stopping_is_not_sent_a_fourth_time(server, clock, is_interrupted):
    send()
    for _ in range(3):
        (message,) = Message.objects.claim(MAIL_QUEUE)
        if is_interrupted:
            interrupt("default", [message.lease], reason="shutdown")
        clock.advance(3_600)
        reap()

    drain()
    assert (server.offered, unsent()) == ([], {"MailUnconfirmed": [ANN]})

    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()
    assert server.recipients == [[ANN]]


def test_errors_keep_their_class_so_that_one_kind_can_be_redriven(server):
    Queue.objects.configure(MAIL_QUEUE, max_attempts=1)
    server.replies = {"AUTH": ["535 Invalid"], BOB: ["550 Unknown"], "DATA": ["550 Spam"]}
    for address in ALL:
        send(address)
    drain()
    classes = list(DeadLetter.objects.order_by("pk").values_list("error_class", flat=True))

    DeadLetter.objects.filter(queue=MAIL_QUEUE, error_class="SMTPAuthenticationError").retry()
    drain()

    assert classes == ["SMTPAuthenticationError", "SMTPRecipientsRefused", "SMTPDataError"]
    assert server.recipients == [[ANN]]


def test_password_that_cannot_be_encoded_is_no_fault_of_the_mail(login):
    login(password="pässword")
    send()

    drain(retries=False)

    assert unsent() == {"waiting": [ANN]}


@pytest.mark.sample
@pytest.mark.parametrize("field", ["to", "bcc"])
@pytest.mark.parametrize("bad", ["bob@", "bob@@example.com", "Doe, Bob <bob@example.com>", "<"])
def test_malformed_address_is_a_refused_recipient(server, field, bad):
    server.replies["DATA"] = ["451 Later"]
    EmailMessage(**{"to": [], field: [ANN, bad, EVE]}).send()

    drain()

    assert (server.recipients, unsent()) == ([[ANN, EVE]], {"MailRefused": [bad]})


def test_unusual_address_that_the_server_takes_is_not_malformed(server):
    send(ANN, "root@intranet", "Zoë <zoe@bücher.example>")

    drain()

    assert server.recipients == [[ANN, "root@intranet", "zoe@xn--bcher-kva.example"]]


def test_international_address_is_not_set_aside_with_a_malformed_one(server):
    EmailMessage(bcc=["Zoë <zoe@bücher.example>", "bob@", '"Doe, Ann" <ann+x@example.com>']).send()

    drain()

    assert server.recipients == [["zoe@xn--bcher-kva.example", "ann+x@example.com"]]


def test_refused_address_with_an_international_domain_is_retried_alone(server):
    server.replies["zoe@xn--bcher-kva.example"] = ["450 Later"]
    send(ANN, "Zoë <zoe@bücher.example>")

    drain()

    assert server.recipients == [[ANN], ["zoe@xn--bcher-kva.example"]]


@pytest.mark.parametrize("unknown", [range(0), range(7, 450, 50), range(100, 220)])
def test_limit_of_recipients_takes_linear_work(server, monkeypatch, unknown):
    server.max_recipients, addresses = 100, [f"u{n}@example.com" for n in range(650)]
    server.replies = {addresses[n]: ["550 Unknown"] * 9 for n in unknown}
    passed, original = [], smtp.EmailBackend._send
    spy = lambda self, email: passed.extend(email.recipients()) or original(self, email)  # noqa: E731
    monkeypatch.setattr(smtp.EmailBackend, "_send", spy)
    EmailMessage(bcc=addresses).send()

    drain()

    dead = unsent().get("MailRefused", [])
    assert sorted(dead) == sorted(server.replies)
    assert sorted(chain(dead, *server.recipients)) == sorted(addresses)
    assert server.rcpt_commands <= 660 + 3 * len(unknown)
    assert len(passed) <= 2 * 650 + 7 * len(unknown)


class Staging(smtp.EmailBackend):
    def send_messages(self, emails):
        for email in emails:
            email.to, email.cc, email.bcc = [BOB, EVE], [], []
        return super().send_messages(emails)


def test_redirected_mail_stays_redirected_and_arrives_once(server, login):
    login(f"{__name__}.Staging")
    server.replies[EVE] = ["450 Later"] * 2
    send(ANN)

    drain()

    assert (server.recipients, unsent()) == ([[BOB], [EVE]], {})


class OneByOne(smtp.EmailBackend):
    def send_messages(self, emails):
        return super().send_messages([EmailMessage(to=[to]) for to in emails[0].recipients()])


def test_backend_that_fails_between_recipients_loses_none(server, login):
    login(f"{__name__}.OneByOne")
    server.replies["DATA"] = ["250 OK", "451 Later"]
    send(*ALL)

    drain()

    assert server.recipients == [[ANN], [BOB], [EVE]]


def test_sent_mail_is_logged_with_its_message_id(server, caplog):
    caplog.set_level(logging.INFO, "django_mqlite")
    send()

    drain()

    assert f"{parsed(server.accepted[0])['Message-ID']} was sent to 1 of 1 " in caplog.text
    assert not Message.objects.exists()


def test_retained_mail_has_the_accepted_recipients_and_no_content(server, clock):
    Queue.objects.configure(MAIL_QUEUE, retain_completed="1d")
    server.replies[BOB] = ["550 Unknown"] * 2
    send(f"Ann <{ANN}>", BOB)

    drain()

    record = Message.objects.get(state="completed")
    envelope = read_envelope(bytes(record.body))
    assert envelope["sent"] == {f"Ann <{ANN}>": "OK queued as Q1"}
    assert envelope["recipients"] == [f"Ann <{ANN}>"]
    assert envelope["message_id"] == parsed(server.accepted[0])["Message-ID"]
    assert record.finished_at == clock.now
    assert SECRET not in str(Message.objects.values().get(pk=record.pk) | {"body": envelope})
    assert b"\n" not in bytes(record.body)
    assert unsent() == {"MailRefused": [BOB]}

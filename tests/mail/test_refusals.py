"""Refusals in unknown words: a fault of the account keeps the mails, and a bad address fails."""

from contextlib import nullcontext
from datetime import timedelta
from random import Random

import pytest
from django.core.mail import send_mail

from django_mqlite.mail.sending import servers
from django_mqlite.mail.servers import Server
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.operations import overwrite

from .conftest import ANN, BOB, send, unsent
from .test_bulk import received, send_many

pytestmark = [pytest.mark.usefixtures("login", "as_worker"), pytest.mark.any_database]

VAGUE = "550 Not here"
ACCOUNT_FAULTS = {
    "SES": (
        "DATA",
        "554 Access denied: User `shop' is not authorized to perform `ses:SendRawEmail'",
    ),
    "Postfix": ("RCPT", "504 5.5.2 <web>: Helo command rejected: need fully-qualified hostname"),
    "Exim": (
        "RCPT",
        "550-Verification failed\r\n550-Unrouteable address\r\n550 Sender verify failed",
    ),
    "qmail": ("RCPT", "553 sorry, that domain isn't in my list of allowed rcpthosts (#5.7.1)"),
    "ids": ("DATA", "550 5.7.1 Konto gesperrt [mx{n}.example.net 10.5.1.1] a{n}f-{n}"),
}


@pytest.fixture(autouse=True)
def fixed_jitter(monkeypatch):
    """Fix the order of retries: three new refusals after the last success keep every mail."""
    for module in ("handlers.retries", "mail.outages", "queue.delivery.settle"):
        monkeypatch.setattr(f"django_mqlite.{module}.random", Random(0).random)


def refuse(server, addresses, reply=VAGUE):
    server.replies |= {address: [reply] * 999 for address in addresses}


def run_for_hours(clock, hours=1):
    for _ in range(hours):
        clock.advance(3_600)
        drain(retries=False)


@pytest.mark.parametrize(("step", "reply"), ACCOUNT_FAULTS.values(), ids=ACCOUNT_FAULTS)
def test_equal_refusals_pause_mail_and_fail_none(server, clock, caplog, step, reply):
    news = send_many(12)
    for key in news if step == "RCPT" else [step]:
        server.replies[key] = [reply.format(n=n) for n in range(99)]

    drain(retries=False)
    assert (server.rcpt_commands, caplog.text.count("mail is paused")) == (3, 1)
    run_for_hours(clock, 3)
    assert unsent() == {"waiting": news}
    server.replies.clear()
    drain()

    assert (sorted(received(server)), unsent()) == (sorted(news), {})


def test_kept_mail_survives_a_restart_and_another_error(server, clock):
    refuse(server, news := send_many(5))
    run_for_hours(clock, 2)
    server.replies[news[0]][0] = "450 Later"

    with servers.remembered():
        run_for_hours(clock, 2)

    assert unsent() == {"waiting": news}


@pytest.mark.parametrize("form", ["key", "text of 0.7.0"])
@pytest.mark.parametrize(
    ("count", "words"),
    [(2, ""), (5, ", because other mail was refused too")],
    ids=["alone", "with others"],
)
def test_reason_to_keep_is_read_from_either_form(server, clock, form, count, words):
    refuse(server, news := send_many(count))
    run_for_hours(clock, 3)
    mail = Message.objects.order_by("pk").last()
    text = f"SMTP 550; the account may be at fault{words}"
    assert mail.errors[-1]["message"] == text
    for error in mail.errors:
        del error["message" if form == "key" else "kept"]
    overwrite(Message.objects.filter(pk=mail.pk), errors=mail.errors)
    Message.objects.exclude(pk=mail.pk).delete()

    with servers.remembered():  # a new process, which has only the stored errors
        run_for_hours(clock)

    assert unsent() == {"waiting": news[-1:]}
    new_errors = Message.objects.get().errors[len(mail.errors) :]
    assert [error["message"] for error in new_errors] == [text]


@pytest.mark.parametrize("processes", [4, 999])
def test_processes_that_see_few_mails_each_fail_none(server, clock, monkeypatch, processes):
    choices, random = [Server(keeps_connections=False) for _ in range(processes)], Random(0)
    monkeypatch.setattr(servers, "of", lambda backend: random.choice(choices))
    refuse(server, news := send_many(6))

    run_for_hours(clock, 10)

    assert unsent() == {"waiting": news}


@pytest.mark.parametrize(("domains", "state"), [("aab", "waiting"), ("abc", "MailRefused")])
def test_mail_to_local_domains_does_not_show_that_relaying_works(server, clock, domains, state):
    refuse(server, news := send_many(3), ACCOUNT_FAULTS["qmail"][1])
    run_for_hours(clock)

    for domain in domains:
        send_mail("Hi", "", None, [f"staff@{domain}.example"])
    drain(retries=False)
    run_for_hours(clock)

    assert unsent() == {state: news}


def test_fault_that_comes_and_goes_fails_no_mail(server):
    server.replies["DATA"] = ["550 Slow down"] * 9 + (["250 OK"] * 2 + ["550 Slow down"] * 5) * 3
    news = send_many(8)

    drain()

    assert (sorted(received(server)), unsent()) == (news, {})


def test_recipients_beyond_the_limit_of_the_server_are_kept(server):
    server.max_recipients, server.replies["DATA"] = 1, ["250 OK"] * 2 + [VAGUE] * 2
    send(ANN, BOB)
    send(ANN, BOB)

    drain()

    assert received(server) == [ANN, ANN, BOB, BOB]


def test_later_outage_pauses_after_three_mails_again(server, clock, caplog):
    for _ in range(2):
        server.replies["DATA"] = [VAGUE] * 3
        send_many(4)
        drain()
        clock.advance(86_400)

    assert caplog.text.count("mail is paused") == 2


def test_mail_that_has_failed_in_another_way_is_kept(server, clock):
    news = send_many(5)
    server.replies = {address: ["450 Later", *[VAGUE] * 9] for address in news}

    run_for_hours(clock, 4)

    assert unsent() == {"waiting": news}


def test_success_of_another_sender_does_not_fail_the_mails(server, clock):
    refuse(server, news := send_many(4))

    for _ in range(3):
        send(ANN)
        run_for_hours(clock)

    assert (received(server), unsent()) == ([ANN] * 3, {"waiting": news})


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("sender", ["shop@example.com", "other@example.com"])
def test_eighth_refusal_is_final_beside_other_mail(server, clock, sender, restarts):
    refuse(server, [BOB])
    send(BOB)

    for hour in range(9):
        with servers.remembered() if restarts else nullcontext():
            send_mail("Hi", "", sender, ["staff@local.example"])
            drain(retries=False)
            run_for_hours(clock, min(hour, 1))

    assert (unsent(), Message.objects.get().delivery_count) == ({"MailRefused": [BOB]}, 8)


def test_mails_once_refused_in_a_row_outlast_eight_refusals(server, clock):
    refuse(server, news := send_many(3))
    drain(retries=False)
    server.replies[news[2]] = ["450 Later"] * 99  # so that no three are in a row again

    for _ in range(2):
        send(ANN)
        drain(retries=False)
        run_for_hours(clock)
    with servers.remembered():
        for _ in range(8):
            send(ANN)
            run_for_hours(clock)

    assert unsent() == {"waiting": news}


def test_kept_mail_fails_once_its_sender_has_had_a_success(server, clock):
    refuse(server, news := send_many(3))
    run_for_hours(clock, 2)

    send_mail("Hi", "", None, [ANN])
    drain(retries=False)
    run_for_hours(clock)

    assert (received(server), unsent()) == ([ANN], {"MailRefused": news})


@pytest.mark.parametrize(
    "reply", ["550 5.1.1 Not here", "550 Unrouteable address", "550 User unknown"]
)
def test_refusals_that_blame_the_recipient_fail_at_once(server, reply):
    *unknown, known = send_many(6)
    refuse(server, unknown, reply)

    drain(retries=False)

    assert (received(server), unsent()) == ([known], {"MailRefused": unknown})


@pytest.mark.parametrize("case", ["one recipient", "different words", "partly accepted"])
def test_other_refusals_in_a_row_are_no_outage(server, caplog, case):
    for word in ("spam", "virus", "policy", "gone"):
        address = BOB if case == "one recipient" else f"{word}@example.com"
        refuse(server, [address], f"550 {word}" if case == "different words" else VAGUE)
        send(address, *[ANN] * (case == "partly accepted"))

    drain()

    assert list(unsent()) == ["MailRefused"]
    assert max(Message.objects.values_list("delivery_count", flat=True)) <= 8
    assert "paused" not in caplog.text


@pytest.mark.parametrize(
    "bad", [range(30), Random(0).sample(range(39), 25)], ids=["first", "mixed"]
)
def test_newsletter_with_many_unknown_addresses_goes_out(server, clock, bad):
    news, start = send_many(40), clock.now
    refuse(server, unknown := [news[n] for n in sorted(bad)])

    while len(server.accepted) < len(news) - len(unknown):
        assert clock.now - start < timedelta(minutes=1)
        drain(retries=False)
        clock.advance(5)
    drain()

    assert sorted(received(server) + unknown) == sorted(news)
    assert unsent() == {"MailRefused": unknown}

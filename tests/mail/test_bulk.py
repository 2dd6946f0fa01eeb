"""Much mail: its order, its queues, and the connections that it takes."""

import logging
import re
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from itertools import chain

import pytest
from django.core import mail
from django.core.mail.backends import smtp

from django_mqlite.exceptions import QueueNotFound
from django_mqlite.mail import EmailBackend, outages, servers
from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from tests.support.waiting import wait_until

from .conftest import ANN, BOB, EVE, send, unsent, uses_deprecated_api

pytestmark = [pytest.mark.usefixtures("login"), pytest.mark.any_database]

NEWS = f"{MAIL_QUEUE}-news"


def send_many(count, name="reader"):
    addresses = [f"{name}{n}@example.com" for n in range(count)]
    assert mail.send_mass_mail([("News", "", None, [to]) for to in addresses]) == count
    return addresses


def email_to(address, **attributes):
    email = mail.EmailMessage(to=[address])
    vars(email).update(attributes)
    return email


def received(server):
    return list(chain(*server.recipients))


def declare(settings, queues, **more):
    settings.MQLITE = {**getattr(settings, "MQLITE", {}), "QUEUES": queues, **more}
    Queue.objects.sync()


# Order


@pytest.mark.sample
def test_mails_of_a_large_call_yield_to_those_of_smaller_calls(server):
    news, pair = send_many(11), send_many(2, "buyer")
    send(ANN)

    drain()

    assert received(server) == [ANN, *pair, *news]


@uses_deprecated_api
def test_priority_of_a_mail_goes_before_that_of_its_connection_and_mailer(login):
    login(mqlite_priority=-5)

    send()
    send_many(2)
    send(connection=mail.get_connection(mqlite_priority=7))
    email_to(ANN, mqlite_priority=0, priority="high").send()

    assert [message.priority for message in Message.objects.order_by("pk")] == [-5, -5, -5, 7, 0]
    assert len(drain(raise_errors=True)) == 5


def test_strictly_ordered_queue_takes_the_mails_of_a_large_call(server, settings):
    declare(settings, {MAIL_QUEUE: {"ordering_mode": "strict_fifo"}})
    server.replies[BOB] = ["450 Later"]
    news = send_many(3)
    send(ANN, BOB)

    drain()

    assert received(server) == [*news, ANN, BOB]


def test_mailer_and_mail_choose_their_queue(server, login):
    login(mqlite_queue=NEWS)
    Queue.objects.sync()
    server.replies[BOB] = ["550 Unknown"] * 2

    send(ANN, BOB)
    email_to(EVE, mqlite_queue=MAIL_QUEUE).send()
    drain()

    assert received(server) == [EVE, ANN]
    assert Message.objects.get().queue == NEWS
    assert Queue.objects.get(name=NEWS).max_delivery_count == 100


@pytest.mark.parametrize(
    "choice",
    [
        {"mqlite_queue": "orders"},
        {"mqlite_queue": NEWS},
        {"mqlite_queue": []},
        {"mqlite_priority": "1"},
    ],
)
def test_invalid_choice_queues_no_mail_of_the_call(settings, choice):
    declare(settings, {"orders": {}})

    with pytest.raises((TypeError, ValueError), match=next(iter(choice))):
        EmailBackend().send_messages([email_to(ANN), email_to(BOB, **choice)])

    assert unsent() == {}


def test_call_with_two_queues_stores_all_mails_or_none(settings):
    settings.MQLITE = {"QUEUES": {NEWS: {}}}  # before `migrate`

    with pytest.raises(QueueNotFound):
        EmailBackend().send_messages([email_to(ANN), email_to(BOB, mqlite_queue=NEWS)])

    assert unsent() == {}


# Connections


def test_waiting_mails_share_a_login_despite_refusals(server, as_worker):
    news = send_many(9)
    server.replies = {news[3]: ["550 5.1.1 Unknown"], "DATA": ["250 OK", "552 Too big"]}
    send("bob@")

    drain()

    assert (len(server.accepted), server.logins) == (7, 1)


@pytest.mark.parametrize(("mails", "logins"), [(10, 1), (11, 2), (21, 3)])
def test_session_ends_after_ten_mails(server, as_worker, mails, logins):
    news = send_many(mails)

    drain()

    assert (received(server), server.logins) == (news, logins)


def test_copies_that_a_backend_makes_count_toward_the_session(server, login, as_worker):
    login("tests.mail.test_smtp_servers.OneByOne")
    for _ in range(4):
        send(ANN, BOB, EVE)

    drain()

    assert (len(server.accepted), server.logins) == (12, 2)


@pytest.mark.parametrize("fault", [None, "421 Too many mails", "550 Session limit"])
def test_connection_that_the_server_ends_is_replaced_without_a_failure(server, as_worker, fault):
    send(ANN)
    drain()
    server.replies["MAIL"] = [fault] if fault else server.hang_up()
    send(BOB)

    (delivery,) = drain()

    assert (delivery.state, server.recipients, server.logins) == ("completed", [[ANN], [BOB]], 2)


def test_idle_connection_is_closed(server, as_worker, monkeypatch):
    monkeypatch.setattr(servers, "IDLE_TIMEOUT", 0.05)
    send()

    drain()

    wait_until(lambda: not server.open, "the end of the connection")


@pytest.mark.parametrize(
    ("step", "reply", "knocks"),
    [("AUTH", "535 Invalid", 1), ("MAIL", "550 5.4.5 Daily quota", 3), ("DATA", "451 Later", 3)],
)
def test_server_that_refuses_is_not_asked_for_each_mail(
    server, as_worker, clock, step, reply, knocks
):
    server.replies[step] = [reply] * 99
    news = send_many(30)

    drain(retries=False)
    assert 99 - len(server.replies[step]) == knocks
    assert Message.objects.filter(delivery_count=0, state="scheduled").count() == 30 - knocks
    clock.advance(60)
    drain(retries=False)
    assert 99 - len(server.replies[step]) == (2 if step == "AUTH" else 7)
    server.replies.clear()
    drain()

    assert (sorted(received(server)), unsent()) == (sorted(news), {})


def test_refused_newsletter_does_not_delay_a_single_mail(server, as_worker):
    server.replies["MAIL"] = ["553 Sender not allowed"] * 3
    send_many(9)
    drain(retries=False)
    send(ANN)

    drain(retries=False)

    assert received(server) == [ANN]


def test_refused_sender_does_not_delay_another(server, as_worker):
    server.replies["MAIL"] = ["553 Sender not allowed"] * 3
    for sender in ["news@example.com"] * 9 + ["shop@example.com"]:
        mail.send_mail("Hi", "", sender, [ANN])

    drain(retries=False)

    assert [envelope.mail_from for envelope in server.accepted] == ["shop@example.com"]


def test_mails_that_always_fail_start_no_further_pause(server, as_worker, clock):
    server.replies["DATA"] = ["451 Later"] * 6
    for _ in range(3):
        send(BOB)
    drain(retries=False)
    clock.advance(60)
    drain(retries=False)
    send(ANN)

    drain(retries=False)

    assert (len(server.offered), received(server)) == (7, [ANN])


def test_pauses_grow_until_a_success_and_are_logged_once(server, as_worker, clock, caplog):
    caplog.set_level(logging.INFO, "django_mqlite")
    server.replies["AUTH"] = ["535 Invalid"] * 6
    send_many(9)
    for _ in range(7):
        drain(retries=False)
        clock.advance(3_600)
    server.hang_up()
    server.replies["AUTH"] = ["535 Invalid"]
    send()
    drain(retries=False)

    pauses = re.findall(r"paused for (\d+) s after SMTPAuthenticationError", caplog.text)
    assert list(map(int, pauses)) == [5, 10, 20, 40, 60, 60, 5]
    assert caplog.text.count("accepts mail again") == 1
    assert "not attempted" not in caplog.text


def test_mail_that_waits_for_a_pause_costs_no_token(server, as_worker, settings, clock):
    declare(settings, {MAIL_QUEUE: {"rate": "20/9h"}})
    server.max_connections = 0  # it greets with 421
    addresses = send_many(10)
    drain(retries=False)
    server.max_connections = None

    for _ in range(30):
        clock.advance(1)
        drain(retries=False)

    assert sorted(received(server)) == addresses


@pytest.mark.parametrize(
    ("waited", "priority", "delay"),
    [(0, 0, 1), (7, 0, 7), (100, 0, 10), (1_000, 0, 50), (1_000, -1, 250), (100_000, 0, 600)],
)
def test_postponement_grows_with_the_wait(
    server, as_worker, clock, monkeypatch, waited, priority, delay
):
    monkeypatch.setattr(outages, "random", lambda: 0.5)
    server.replies["AUTH"] = ["535 Invalid"] * 2
    send(BOB)
    drain(retries=False)
    email_to(ANN, mqlite_priority=priority).send()
    clock.advance(waited)
    email_to(EVE, mqlite_priority=1).send()  # starts the second pause, if the first is over

    drain(retries=False)

    ann = Message.objects.order_by("pk")[1]
    assert (ann.visible_at - clock.now, ann.delivery_count) == (timedelta(seconds=delay), 0)


@pytest.mark.parametrize("reply", ["450 Greylisted", "550 This mailbox is suspended"])
def test_refused_recipients_do_not_delay_other_mail(server, as_worker, reply):
    news = send_many(9)
    server.replies = {address: [reply] for address in news[:8]}

    drain(retries=False)

    assert received(server) == news[8:]


tenant = ContextVar("tenant")


class TenantMiddleware:
    separates_unique_keys = True

    def on_enqueue(self, message):
        return {"tenant": tenant.get()}

    @contextmanager
    def around_delivery(self, message):
        tenant.set(message.properties["tenant"])
        yield


class AccountInInit(smtp.EmailBackend):
    def __init__(self, **options):
        super().__init__(**options | {"username": tenant.get()})


class AccountInOpen(smtp.EmailBackend):
    def open(self):
        self.username = tenant.get()
        return super().open()


@pytest.mark.parametrize("name", ["AccountInInit", "AccountInOpen"])
def test_tenants_do_not_share_a_login(server, login, settings, as_worker, name):
    login(f"{__name__}.{name}")
    declare(settings, {}, MIDDLEWARE=[f"{__name__}.TenantMiddleware"])
    for own in "aab":
        tenant.set(own)
        send()

    drain(raise_errors=True)

    assert (server.accounts, server.logins) == ([b"a", b"a", b"b"], 2)


@pytest.mark.sample
def test_mail_for_deferred_recipients_keeps_its_tenant(server, login, settings):
    login(f"{__name__}.AccountInInit")
    declare(settings, {}, MIDDLEWARE=[f"{__name__}.TenantMiddleware"])
    server.replies[BOB] = ["451 Later"]
    tenant.set("a")
    send(ANN, BOB)
    tenant.set("b")

    drain(raise_errors=True)

    assert (server.recipients, server.accounts) == ([[ANN], [BOB]], [b"a", b"a"])


def test_changed_account_gets_its_own_connection(server, login, as_worker):
    for name in ("shop", "news"):
        login(username=name)
        send()
        drain()

    assert server.accounts == [b"shop", b"news"]


class Prefixing(smtp.EmailBackend):
    def send_messages(self, emails):
        emails[0].subject = f"[shop] {emails[0].subject}"
        return super().send_messages(emails)


def test_mail_is_unchanged_when_its_connection_is_replaced(server, login, as_worker):
    login(f"{__name__}.Prefixing")
    for _ in range(2):
        send()
        drain()
        server.hang_up()

    assert [envelope.content.count(b"[shop]") for envelope in server.accepted] == [1, 1]


def test_transaction_that_smtplib_leaves_open_does_not_reach_the_next_mail(server, as_worker):
    server.replies["DATA command"] = ["451 Not now"]
    send(ANN)
    send(BOB)

    drain(retries=False)

    assert (server.recipients, server.logins) == ([[BOB]], 1)

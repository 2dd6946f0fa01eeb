"""A mail costs the number of its recipients."""

import pytest
from django.core import mail

from django_mqlite import CostRefused
from django_mqlite.mail import sending
from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import claim, deliver

from .conftest import ANN, BOB, EVE, send, unsent, uses_deprecated_api

pytestmark = [pytest.mark.usefixtures("login"), pytest.mark.rule("17.12")]


def limit(**options):
    Queue.objects.configure(MAIL_QUEUE, **options)


def waiting_costs():
    return list(Message.objects.filter(state="active").values_list("cost", flat=True))


def test_cost_rate_limits_the_recipients_of_a_period(server, clock):
    limit(cost_rate="4/h")
    mail.EmailMessage(to=[ANN], cc=[BOB], bcc=[EVE]).send()
    send(ANN, BOB)

    drain(retries=False)
    assert server.recipients == [[ANN, BOB, EVE]]

    clock.advance(3_600)
    assert len(drain(retries=False)) == 1


def test_daily_quota_is_sent_at_once(use_backend):
    use_backend("django.core.mail.backends.dummy.EmailBackend")
    limit(rate="200/d")
    mail.send_mass_mail([("News", "", None, [ANN])] * 201)

    assert len(drain(retries=False)) == 200


@uses_deprecated_api
def test_mail_above_the_limit_is_refused_with_the_others_of_its_call(caplog):
    limit(cost_rate="2/h")

    with pytest.raises(CostRefused, match="cost of 3 is above"):
        mail.send_mass_mail([("News", "", None, to) for to in ([ANN], [ANN, BOB, EVE])])
    assert send(ANN, BOB, EVE, fail_silently=True) == 0

    assert unsent() == {}
    assert "was not queued: CostRefused" in caplog.text


def test_remainder_costs_only_its_own_recipients(server):
    server.replies = {BOB: ["450 Later"], EVE: ["450 Later"]}
    send(ANN, BOB, EVE)

    deliver(claim(MAIL_QUEUE, "default", worker="test")[0], {}, "default")

    assert waiting_costs() == [2]


def test_remainder_costs_the_recipients_that_the_server_takes_at_once(server, monkeypatch):
    monkeypatch.setattr(sending, "MIN_ROUND_SIZE", 1)
    server.max_recipients = 2
    send(*[f"reader{number}@example.com" for number in range(7)])

    deliver(claim(MAIL_QUEUE, "default", worker="test")[0], {}, "default")

    assert waiting_costs() == [2]


def test_limit_that_is_lowered_during_an_attempt_repeats_no_recipient(server):
    server.replies = {BOB: ["450 Later"], EVE: ["450 Later"]}
    send(ANN, BOB, EVE)
    (running,) = claim(MAIL_QUEUE, "default", worker="test")
    limit(cost_rate="1/h")

    deliver(running, {}, "default")
    drain()
    assert unsent() == {"CostTooHigh": [BOB, EVE]}

    limit(cost_rate=None)
    DeadLetter.objects.all().retry()
    drain()
    assert server.recipients == [[ANN], [BOB, EVE]]

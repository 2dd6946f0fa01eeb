"""A worker renews and ends the cancellation leases of the deliveries that may have one."""

import math
from types import SimpleNamespace

import pytest

from django_mqlite.models import Message
from django_mqlite.queue.delivery.state import Delivery
from django_mqlite.worker.running import cancellation_leases as module


def message_after(events, token="token"):
    message = Message(id=1, state="completed" if "completed" in events else "locked")
    message.delivery = Delivery(None if "unclaimed" in events else token)
    if "settled" in events:
        message.delivery.mark_settled()
    if "lost" in events:
        message.delivery.claim.lose()
    return message


@pytest.mark.parametrize(
    ("events", "may_have_one"),
    [
        ("", True),
        ("settled", False),
        ("completed", False),
        ("completed, settled and lost", True),
        ("unclaimed", False),
    ],
)
def test_only_an_unsettled_or_lost_delivery_costs_a_query(monkeypatch, events, may_have_one):
    queries = []
    for name in ("end_cancellations", "renew_cancellations"):
        monkeypatch.setattr(module, name, lambda using, tokens: queries.append([*tokens]) or {})
    stopped, message = module.StoppedCalls("default"), message_after(events)

    module.CancellationRenewal("default").renew([message])
    stopped.add(message)
    is_kept = bool(stopped.tokens)
    stopped.end_cancellations()

    assert (is_kept, queries) == (may_have_one, [["token"]] * 2 * may_have_one)


def test_lease_in_use_is_ended_again_soon(monkeypatch):
    in_use, stopped, times = [set(), {"b"}], module.StoppedCalls("default"), []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: 500))
    monkeypatch.setattr(module, "end_cancellations", lambda _, tokens: tokens & in_use.pop())
    for token in "ab":
        stopped.add(message_after("", token))

    while stopped.tokens:
        stopped.end_cancellations()
        times.append(stopped.retry_at)

    assert times == [500.05, math.inf]


def test_each_lease_is_renewed_after_a_third_of_its_time(monkeypatch, clock):
    def renew(using, tokens):
        renewals.extend(f"{token}{(clock.ms - started_at) // 1_000}" for token in tokens)
        return {"a": clock.ms + 11_000, "b": clock.ms + 18_000}

    renewal, renewals, started_at = module.CancellationRenewal("default"), [], clock.ms
    monkeypatch.setattr(module, "renew_cancellations", renew)

    for _ in range(10):
        renewal.renew(message_after("", token) for token in "abc")
        clock.advance(1)

    assert renewals == ["a0", "b0", "c0", "a4", "b6", "a8"]

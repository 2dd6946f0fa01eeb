"""`why` names the rate, the cost or the pause that holds a message back."""

import pytest
from django.utils.translation import override

from django_mqlite import Retry, enqueue, timing
from django_mqlite.handlers.retries import outcome_of
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.inspection.delays import delay_warnings
from django_mqlite.queue.delivery.settle import settle_message
from tests.support.operations import claim_ids, claim_one, deferred

from .test_27_why import backlog, in_utc, why  # noqa: F401 - a fixture

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("clock")]

SCOPES = [
    ({}, "queue", "its queue jobs"),
    ({"key": "a"}, "key", "its key “a”"),
    ({"group": "g"}, "group", "its group “g”"),
]


def after(seconds: int) -> str:
    return timing.iso(timing.now_ms() + seconds * 1_000)


def facts(explanation, *names):
    return tuple(explanation.facts[name] for name in names)


@pytest.mark.rule("17.11")
def test_why_names_only_the_rate_that_is_used_up(make_queue, clock):
    make_queue("jobs", rate=["2/s", "3/h"], cost_rate="100/min")
    *_, last = backlog(4)
    claim_ids("jobs")
    assert facts(why(last), "reached", "next_token_at") == (["2/s"], after(1))

    clock.advance(1)
    claim_ids("jobs")

    explanation = why(last)
    assert (explanation.code, explanation.facts["rate"]) == ("rate", "2/s, 3/h")
    assert explanation.text.startswith("waits for the limit of queue jobs: rate 3/h: next start in")
    assert "2/s" not in explanation.text
    assert delay_warnings("default", [last]) == [f"#{last} cannot start yet: {explanation.text}."]


@pytest.mark.rule("17.12")
@pytest.mark.parametrize("turns", ["none", "admitted", "untracked"])
def test_cheap_call_waits_behind_an_expensive_one(make_queue, turns):
    queue = make_queue("jobs", cost_rate="100/min")
    enqueue("jobs", None, cost=70)
    claim_one("jobs")
    if turns != "none":
        enqueue("jobs", None, cost=99, limit_key="paused")
    big, cheap = (enqueue("jobs", None, cost=cost).id for cost in (50, 2))
    urgent = enqueue("jobs", None, cost=2, priority=1)
    if turns != "none":
        queue.pause(key="paused")
    assert why(urgent.id).code == "claimable"
    Message.objects.discard(urgent.id)
    if turns == "admitted":
        assert claim_ids("jobs") == []

    rate = "waits for the limit of queue jobs: cost rate 100/min: next start in 1 min"
    assert why(big).text == f"{rate}; it costs 50, and 30 is left"
    assert why(cheap).text.startswith(
        f"{rate}; it costs 2, and 30 is left, but #{big} comes first and costs 50"
    )
    assert (why(big).code, why(cheap).code) == ("cost_rate", "cost_rate")
    assert facts(why(cheap), "cost", "behind", "next_token_at") == (2, big, after(60))


@pytest.mark.rule("27.13")
@pytest.mark.parametrize("is_reserved", [False, True])
def test_why_names_the_own_cost_rate_of_a_key(queue, is_reserved):
    Queue.objects.configure_key("jobs", "a", cost_rate="100/min")
    enqueue("jobs", None, cost=70, limit_key="a")
    claim_one("jobs")
    big, cheap = (enqueue("jobs", None, cost=cost, limit_key="a").id for cost in (50, 2))
    if is_reserved:
        assert claim_ids("jobs") == []

    assert why(big).text == (
        "waits for the own limit of key “a”: cost rate 100/min: next start in 1 min; "
        "it costs 50, and 30 is left"
    )
    assert why(cheap).code == "rate_per_key"
    assert facts(why(cheap), "cost_rate_per_key", "own_limit", "behind") == ("100/min", True, big)


@pytest.mark.rule("27.13")
def test_why_names_the_own_concurrency_limit_of_a_key(queue):
    _, second = backlog(2)
    claim_one("jobs")

    Queue.objects.configure_key("jobs", "a", max_in_flight=1)

    assert why(second).code == "max_in_flight_per_key"
    assert why(second).text.endswith("1 of 1 in flight (#1); the key has its own limit")


@pytest.mark.rule("17.12")
def test_call_above_a_lowered_limit_says_how_to_go_on(queue):
    id = enqueue("jobs", None, cost=80).id
    Queue.objects.configure("jobs", cost_rate="50/min")
    assert why(id).text.endswith("its cost of 80 is above the cost rate 50/min, so it will fail")

    claim_ids("jobs")

    assert "CostTooHigh, its cost of 80 is above the cost_rate 50/min of its queue" in why(id).text
    hidden = Message.objects.explain(id, quote_errors=False)
    assert hidden.facts["reason"] == "CostTooHigh"
    assert "raise that limit and retry it" in hidden.text


@pytest.mark.rule("17.13")
@pytest.mark.parametrize(("scope", "name", "subject"), SCOPES)
def test_why_names_a_pause_for_each_waiting_state(queue, clock, scope, name, subject):
    head, behind = backlog(2, group_id="g")
    queue.pause(**scope, until=600, reason="unpaid")
    text = f"{subject} is paused until 00:10:00 (in 10 min), reason: “unpaid”"
    expected = (name, after(600), "unpaid", None)

    for _tracked in (False, True):
        assert (why(head).code, why(head).text) == ("paused", text)
        assert (why(behind).code, why(behind).text.count(text)) == ("behind_head", 1)
        for id in (head, behind):
            assert facts(why(id), "scope", "until", "reason", "requested_by") == expected
        assert claim_ids("jobs") == []

    Message.objects.filter(pk=head).postpone(60)
    assert (why(head).code, why(head).text.endswith(f"; {text}")) == ("not_due", True)
    clock.advance(60)
    assert why(head).code == "paused"
    clock.advance(540)
    assert facts(why(head), "paused") == (False,)
    assert why(head).code == "due"


@pytest.mark.rule("17.14")
@pytest.mark.parametrize(("scope", "subject"), [("queue", "queue jobs"), ("key", "key “a”")])
def test_why_names_the_call_that_requested_a_pause(queue, scope, subject):
    first, second = backlog(2)
    settle_message("default", claim_one("jobs"), outcome_of(Retry(delay=30, pause=scope)))

    text = f"its {subject} is paused until 00:00:30 (in 30 s), as #{first} has requested"
    assert (why(second).text, why(second).facts["requested_by"]) == (text, first)
    assert (why(first).code, why(first).text.endswith(text)) == ("backing_off", True)


@pytest.mark.rule("17.13")
def test_facts_are_those_of_the_pause_that_ends_last(queue):
    id = deferred("jobs", limit_key="a").id
    queue.pause(until=60)
    queue.pause(key="a")

    assert why(id).text.endswith("(in 1 min); its key “a” is paused")
    assert (why(id).code, *facts(why(id), "scope", "until")) == ("deferred", "key", None)


@pytest.mark.rule("27.9")
def test_head_of_a_paused_group_does_not_come_first_in_its_key(make_queue):
    queue = make_queue("jobs", max_in_flight_per_key=1)
    (_paused,), (free,) = backlog(1, group_id="g"), backlog(1, group_id="h")

    queue.pause(group="g")

    assert why(free).code == "claimable"


@pytest.mark.rule("27.9")
def test_group_waits_behind_a_head_that_its_key_holds(make_queue):
    make_queue("jobs", rate_per_key="1/h")
    _, _, third = backlog(3, group_id="g")
    claim_one("jobs").complete()
    claim_ids("jobs")

    assert why(third).facts["head_code"] == "rate_per_key"


@pytest.mark.rule("17.11")
@pytest.mark.parametrize(("option", "code"), [("rate", "rate"), ("rate_per_key", "rate_per_key")])
def test_scheduled_call_names_a_rate_that_outlasts_its_delay(make_queue, clock, option, code):
    make_queue("jobs", **{option: "1/h"})
    backlog(1)
    claim_one("jobs").complete()
    (soon,), (later,) = backlog(1, delay=60), backlog(1, delay=7_200)

    assert (why(soon).code, "rate 1/h: next start in 1 h" in why(soon).text) == ("not_due", True)
    assert "rate" not in why(later).text
    clock.advance(60)
    assert why(soon).code == code


@pytest.mark.rule("17.13")
@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.parametrize("scope", ["key", "group"])
def test_names_and_reasons_stay_text_and_can_be_hidden(queue, scope, language):
    secret = "%(id)s\x1b"
    head, behind = backlog(2, secret, group_id=secret)
    queue.pause(**{scope: secret}, reason=f"why {secret}")

    with override(language):
        shown = why(head)
        hidden = [Message.objects.explain(id, quote_errors=False) for id in (head, behind)]

    assert shown.text.count("%(id)s\\x1b”") == 2
    assert "%(id)s" not in repr([hidden, delay_warnings("default", [head])])

"""`why` names the key that a message waits for, and the messages that hold its slots."""

import json

import pytest
from django.utils.translation import override

from django_mqlite import enqueue, enqueue_many, timing
from django_mqlite.models import Message, Queue
from django_mqlite.queue.workers import register
from tests.support.operations import activate, claim_ids, claim_one, reap, record

pytestmark = [pytest.mark.django_db, pytest.mark.rule("27.11"), pytest.mark.usefixtures("clock")]


@pytest.fixture(autouse=True)
def in_utc(settings):
    settings.TIME_ZONE = "UTC"


def backlog(count: int, key: str = "a", **options) -> list[int]:
    return [m.id for m in enqueue_many("jobs", range(count), limit_key=key, **options)]


def why(id: int):
    """Return the explanation while a worker with free slots serves the queue."""
    register("default", record(slots=100))
    explanation = Message.objects.explain(id)
    assert json.loads(json.dumps(explanation.facts)) == explanation.facts
    return explanation


def test_why_names_the_key_and_its_leases(make_queue):
    make_queue("jobs", max_in_flight_per_key=2)
    backlog(3, "other")
    first, second, third, fourth = backlog(4)
    claim_ids("jobs")

    explanation = why(fourth)

    assert explanation.code == "max_in_flight_per_key"
    assert explanation.text == (
        f"waits for a slot of key “a”: 2 of 2 in flight (#{first}, #{second}); "
        "1 other of the key comes first"
    )
    expected = {
        "limit_key": "a", "max_in_flight_per_key": 2, "in_flight": 2, "holders": [first, second],
        "expired": [], "next": [], "key_ahead": 1, "workers": 1,
    }  # fmt: skip
    assert {name: explanation.facts[name] for name in expected} == expected
    assert why(third).facts["key_ahead"] == 0


def test_why_follows_a_free_slot_before_the_next_claim(make_queue):
    make_queue("jobs", max_in_flight_per_key=2)
    _, second, third, fourth = backlog(4)
    Message.objects.claim("jobs", limit=2)[0].complete()

    assert why(third).code == "claimable"
    assert (why(fourth).facts["holders"], why(fourth).facts["next"]) == ([second], [third])
    assert f"1 of 2 in flight (#{second}); next: #{third};" in why(fourth).text
    assert claim_ids("jobs") == [third]


def test_why_follows_a_higher_priority_and_a_lowered_limit(make_queue):
    make_queue("jobs", max_in_flight_per_key=3)
    first, _ = backlog(2)
    (urgent,) = backlog(1, priority=1)
    Queue.objects.configure("jobs", max_in_flight_per_key=1)

    assert (why(urgent).code, why(first).facts["next"]) == ("claimable", [urgent])
    assert claim_ids("jobs") == [urgent]


def test_expired_lease_holds_its_slot_until_the_reaper_ends_it(make_queue, clock):
    make_queue("jobs", max_in_flight_per_key=1, max_attempts=1)
    first, second = backlog(2)
    claim_one("jobs")
    clock.advance(30)

    explanation = Message.objects.explain(second)
    assert (explanation.facts["holders"], explanation.facts["expired"]) == ([first], [first])
    assert f"not yet released: #{first}; no worker is running" in explanation.text
    assert explanation.text.endswith("; no live worker serves the queue")

    reap()
    assert why(second).code == "claimable"


def test_lists_and_counts_are_bounded(make_queue):
    make_queue("jobs", max_in_flight_per_key=12)
    ids = backlog(1_020)
    claim_ids("jobs")

    explanation = why(ids[-1])

    assert (explanation.facts["in_flight"], explanation.facts["holders"]) == (12, ids[:10])
    assert explanation.text.endswith(f"#{ids[9]}, …); 1000+ others of the key come first")


def test_why_names_the_rate_and_the_next_token(make_queue, clock):
    make_queue("jobs", rate_per_key="1/min")
    _, second, third = backlog(3)
    token_at = timing.iso(timing.now_ms() + 60_000)
    claim_one("jobs")
    before_it_is_scheduled = why(second)
    assert claim_ids("jobs") == []

    for explanation in (before_it_is_scheduled, why(second), why(third)):
        assert explanation.code == "rate_per_key"
        assert explanation.facts["next_token_at"] == token_at
    assert why(second).text == "waits for the limit of key “a”: rate 1/min: next start in 1 min"
    assert (why(third).facts["next"], why(third).facts["key_ahead"]) == ([second], 1)

    clock.advance(60)
    assert why(second).code == "due"
    assert f"due but not yet ready: #{second}; a reaper is" in why(third).text

    activate()
    assert (why(second).code, why(third).code) == ("claimable", "key_turn")


def test_fair_queue_states_no_count_of_all_messages_ahead(make_queue):
    make_queue("jobs", fair=True)
    ids = backlog(50)
    (newcomer,) = backlog(1, "b")
    without_key = enqueue("jobs", 1).id

    for explanation in (why(newcomer), why(without_key)):
        assert (explanation.code, explanation.facts["ahead"]) == ("claimable", None)
        assert explanation.text == (
            "can start in its turn; the keys of queue jobs take turns; "
            "of the earlier ones, most have the same key"
        )
    assert (why(ids[-1]).code, why(ids[-1]).facts["key_ahead"]) == ("key_turn", 49)
    assert Message.objects.explain(ids[-1]).facts["limit_key"] == "a"


def test_reasons_of_the_queue_and_of_the_schedule_come_first(make_queue):
    queue = make_queue("jobs", max_in_flight=1, max_in_flight_per_key=1)
    _, second = backlog(2)
    (later,) = backlog(1, delay=60)
    claim_one("jobs")

    assert why(second).text == "waits for the limit of queue jobs: 1 of 1 in flight"
    assert why(later).code == "not_due"
    queue.pause()
    assert why(second).code == "paused"


@pytest.mark.parametrize("language", ["en", "de", "es"])
def test_key_stays_text_and_can_be_hidden(make_queue, language):
    make_queue("jobs", max_in_flight_per_key=1)
    _, second = backlog(2, "%(id)s\x1b")

    with override(language):
        shown, hidden = why(second), Message.objects.explain(second, quote_errors=False)

    assert "“%(id)s\\x1b”" in shown.text
    assert shown.facts["limit_key"] == "%(id)s\x1b"
    assert "%(id)s" not in repr(hidden)


def test_why_states_until_when_a_message_is_debounced(queue):
    bounded = enqueue("jobs", 1, unique_key="a", debounce=5, debounce_max=60)
    endless = enqueue("jobs", 1, unique_key="b", debounce=5)

    assert why(bounded.id).code == "debounced"
    assert why(bounded.id).text.endswith("can postpone it until 00:01:00 (in 1 min)")
    assert why(bounded.id).facts["debounce_until"] == timing.iso(timing.now_ms() + 60_000)
    assert why(endless.id).facts["debounce_until"] is None
    assert why(endless.id).text == (
        "is debounced until 00:00:05 (in 5 s); a repeat replaces it and postpones it"
    )

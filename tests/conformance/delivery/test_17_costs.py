"""17.11 Several rates apply together. 17.12 A cost rate limits the costs of the starts."""

from decimal import Decimal

import pytest

from django_mqlite import CostRefused, Draft, enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from tests.support.operations import (
    activate,
    claim_as_worker,
    claim_ids,
    claim_one,
    deferred,
    give_back,
)

pytestmark = [pytest.mark.django_db, pytest.mark.rule("17.12"), pytest.mark.usefixtures("clock")]


@pytest.fixture(params=["queue", "fair queue", "each key", "own"])
def limit(request, make_queue):
    """Set rates that apply to the key "a", in each of the ways to do so."""
    make_queue("jobs", fair=request.param == "fair queue")

    def limit(**rates):
        if request.param == "own":
            Queue.objects.configure_key("jobs", "a", **rates)
        else:
            suffix = "_per_key" if request.param == "each key" else ""
            Queue.objects.configure("jobs", **{name + suffix: rates[name] for name in rates})

    return limit


def send(*costs, key="a"):
    return enqueue_many("jobs", [Draft(None, cost=cost) for cost in costs], limit_key=key)


def ids_after(clock, seconds):
    clock.advance(seconds)
    activate()
    return claim_ids("jobs")


@pytest.mark.rule("17.3")
def test_unused_quota_is_available_at_once(limit, clock):
    limit(rate="6/h")
    send(*[1] * 13)

    assert claim_ids("jobs") == [1, 2, 3, 4, 5, 6]
    assert ids_after(clock, 3_599.999) == []
    assert ids_after(clock, 0.001) == [7, 8, 9, 10, 11, 12]


@pytest.mark.rule("17.5")
@pytest.mark.parametrize(("meanwhile", "starts"), [(None, 0), ("1/3s", 3)])
def test_restored_rate_remembers_its_starts(limit, clock, meanwhile, starts):
    limit(rate="4/h")
    send(*[1] * 20)
    assert len(claim_ids("jobs")) == 4
    limit(rate=meanwhile)
    assert sum(len(ids_after(clock, 5)) for _ in range(starts)) == starts

    limit(rate="4/h")

    assert ids_after(clock, 3_500) == []
    assert len(ids_after(clock, 115)) == 4


@pytest.mark.rule("17.11")
def test_message_that_one_rate_holds_back_uses_no_other(limit, clock):
    limit(rate=["2/s", "5/min"])
    send(*[1] * 9)

    starts = [ids_after(clock, seconds) for seconds in (0, 0.5, 0.5, 1, 1, 59, 1)]

    assert starts == [[1, 2], [], [3, 4], [5], [], [6, 7], [8, 9]]


@pytest.mark.rule("17.11")
def test_key_and_queue_use_nothing_of_each_other_while_one_waits(make_queue, clock):
    make_queue("jobs", rate="3/min", rate_per_key="2/h")
    send(1, 1, 1)
    send(1, 1, key="b")

    assert sorted(claim_ids("jobs")) == [1, 2, 4]
    assert ids_after(clock, 30) == []
    assert ids_after(clock, 30) == [5]
    assert Queue.objects.limits("jobs").tokens == 2


def test_cheap_messages_do_not_overtake_an_expensive_one(limit, clock):
    limit(cost_rate="100/min")
    send(30, 90, 5, 5, 5)

    assert claim_ids("jobs") == [1]
    assert claimable("default") == set()
    assert ids_after(clock, 59.999) == []
    assert ids_after(clock, 0.001) == [2, 3, 4]


def test_expensive_message_gets_its_turn_among_other_keys(make_queue, clock):
    make_queue("jobs", cost_rate="100/min", fair=True, rate_per_key="1/s")
    for key in "abc":
        send(*[1] * 20, key=key)
    ids_after(clock, 0)
    (expensive,) = send(100, key="d")

    started = [id for _ in range(25) for id in ids_after(clock, 3)]

    assert expensive.pk in started


def test_worker_knows_when_the_next_message_fits(make_queue, clock):
    make_queue("jobs", cost_rate="100/min")
    send(50)
    claim_ids("jobs")
    clock.advance(20)
    send(40, 70)
    claim_ids("jobs")

    assert Queue.objects.limits("jobs").opens_at == clock.ms + 60_000


def test_free_message_starts_although_the_cost_is_used_up(limit):
    limit(cost_rate="10/h")
    send(10, 0, 1)

    assert claim_ids("jobs") == [1, 2]


def test_every_kind_of_claim_counts_its_cost(limit):
    limit(cost_rate="45/h")
    aside = deferred("jobs", limit_key="a", cost=10)
    send(10, 10, 10)

    Message.objects.claim_deferred("jobs", [aside.pk])[0].defer()

    assert len(Message.objects.claim_and_delete("jobs", limit=9)) == 2
    assert Message.objects.claim_deferred("jobs", [aside.pk]) == []


def test_cost_of_an_unstarted_message_is_refunded(limit):
    limit(cost_rate="100/h")
    send(30, 70, 1)

    give_back(claim_as_worker("jobs", 9)[1])

    assert claim_ids("jobs") == [2]


@pytest.mark.parametrize("options", [{}, {"unique_key": "u"}, {"message_id": "m"}], ids=str)
def test_cost_above_the_whole_limit_is_refused(limit, options):
    limit(cost_rate=["100/s", "1000/min"])

    with pytest.raises(CostRefused, match="its cost of 101 is above the cost_rate 100/s"):
        enqueue("jobs", None, limit_key="a", cost=101, **options)
    with pytest.raises(CostRefused):
        send(1, 101)

    assert not Message.objects.exists()
    assert enqueue("jobs", None, limit_key="a", cost=100, **options).cost == 100


@pytest.mark.parametrize("group", [None, "g"])
def test_message_fails_if_the_limit_is_lowered_below_its_cost(limit, group):
    limit(cost_rate="100/min")
    enqueue_many("jobs", [Draft(None, cost=n) for n in (80, 50)], limit_key="a", group_id=group)

    limit(cost_rate="50/min")

    assert claimable("default") == {"jobs"}
    assert claim_ids("jobs") == [2]
    letter = DeadLetter.objects.get()
    assert (letter.dead_letter_reason, letter.delivery_count) == ("CostTooHigh", 0)
    assert "cost of 80 is above the cost_rate 50/min" in letter.dead_letter_description


@pytest.mark.django_db(transaction=True)
def test_failure_for_the_cost_is_logged_as_an_error(make_queue, caplog):
    make_queue("jobs")
    send(80)
    Queue.objects.configure("jobs", cost_rate="50/min")

    claim_ids("jobs")

    assert [r.levelname for r in caplog.records if "CostTooHigh" in r.getMessage()] == ["ERROR"]


def test_debounced_message_has_the_cost_of_its_last_repeat(queue):
    for cost in (5, 7):
        enqueue("jobs", None, unique_key="u", debounce=5, cost=cost)

    assert Message.objects.get().cost == 7


@pytest.mark.parametrize(("given", "stored"), [(None, 1), (0, 0), (2.1, 3), (Decimal("0.5"), 1)])
def test_cost_is_rounded_up(queue, given, stored):
    enqueue("jobs", None, cost=given)

    assert claim_one("jobs").cost == stored


@pytest.mark.parametrize("cost", [-1, 10**16, float("nan"), Decimal("nan"), "5", True], ids=repr)
def test_invalid_cost_is_refused(queue, cost):
    with pytest.raises((TypeError, ValueError), match="cost must be"):
        enqueue("jobs", None, cost=cost)

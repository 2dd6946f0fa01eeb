"""17.4 Giving back a message that has not started undoes its claim."""

import random

import pytest

from django_mqlite import enqueue, enqueue_many
from django_mqlite.limits import Quota, Rate, Rates
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.settle import NotStarted
from django_mqlite.worker.claiming import poison_messages
from django_mqlite.worker.inline.worker import deliver
from tests.support.operations import (
    activate,
    claim_as_worker,
    claim_ids,
    claim_one,
    give_back,
    reap,
)
from tests.support.tables import all_rows

pytestmark = [pytest.mark.django_db, pytest.mark.rule("17.4"), pytest.mark.usefixtures("clock")]

each_rate = pytest.mark.parametrize("option", ["rate", "rate_per_key"])
each_outcome = pytest.mark.parametrize(
    "outcome", [NotStarted(), NotStarted(delay_ms=1)], ids=["at once", "postponed"]
)


@pytest.fixture
def backlog(make_queue):
    """Create a queue that has eight messages, all of one key if it accepts keys."""

    def backlog(name="jobs", **options):
        make_queue(name, **options)
        has_keys = options.keys() - {"rate", "max_in_flight"}
        enqueue_many(name, range(8), limit_key="a" if has_keys else None)

    return backlog


def test_message_is_stored_as_before_its_claim(backlog):
    backlog()
    before = all_rows()

    assert give_back(*claim_as_worker("jobs", 2)) == [True, True]

    assert all_rows() == before


@each_outcome
@pytest.mark.parametrize(
    "options",
    [
        {"rate": "3/h"},
        {"rate_per_key": "3/h"},
        {"max_in_flight": 3},
        {"max_in_flight_per_key": 3},
        {"rate": "3/h", "rate_per_key": "3/h", "max_in_flight_per_key": 3, "fair": True},
    ],
    ids=" ".join,
)
def test_limits_have_room_for_the_returned_messages(backlog, clock, options, outcome):
    backlog(**options)
    _, *unstarted = claim_as_worker("jobs", 8)

    for _ in range(3):
        clock.advance(2)
        for message in unstarted:
            give_back(message, outcome=outcome)
        clock.advance(1)
        activate()
        unstarted = claim_as_worker("jobs", 8)

        assert [(m.pk, m.delivery_count) for m in unstarted] == [(2, 1), (3, 1)]


@each_rate
def test_tokens_of_several_claims_are_refunded(backlog, clock, option):
    backlog(**{option: "3/h"})
    claimed = []
    for _ in range(3):
        claimed += claim_as_worker("jobs")
        clock.advance(1)

    give_back(*reversed(claimed))

    assert claim_ids("jobs") == [1, 2, 3]


@each_rate
def test_token_is_refunded_during_a_pause(backlog, clock, option):
    backlog(**{option: "1/h"})
    claimed = claim_as_worker("jobs")
    clock.advance(1)
    Queue.objects.get(name="jobs").pause()

    give_back(*claimed)

    Queue.objects.get(name="jobs").resume()
    assert claim_ids("jobs") == [1]


@each_rate
def test_each_queue_gets_its_own_tokens(backlog, option):
    for name in ("plain", "second", "third"):
        backlog(name, **({} if name == "plain" else {option: "3/h"}))
    plain, second, third = (claim_as_worker(name, 3) for name in ("plain", "second", "third"))

    give_back(*plain, *second[:1], *third[:2])

    assert [len(claim_ids(name)) for name in ("second", "third")] == [1, 2]


def test_refund_leaves_other_keys_and_delayed_messages_waiting(backlog):
    for name in ("jobs", "other"):
        backlog(name, rate_per_key="1/h")
    enqueue_many("jobs", range(2), limit_key="b")
    enqueue("jobs", None, limit_key="a", delay=60)
    enqueue("jobs", None)
    claim_ids("other")
    claimed = {message.limit_key: message for message in claim_as_worker("jobs", 9)}
    scheduled = Message.objects.filter(state="scheduled").values_list("pk", flat=True)
    before = set(scheduled.all())

    give_back(claimed["a"], claimed[None])

    assert before - set(scheduled.all()) == {2}
    assert claim_ids("jobs") == [claimed["a"].pk, claimed[None].pk]


@pytest.mark.rule("27.5")
@pytest.mark.parametrize("key", ["limit_key", "group_id"])
def test_message_keeps_its_turn(make_queue, key):
    make_queue("jobs", fair=True)
    for name in "abc":
        enqueue_many("jobs", [f"{name}1", f"{name}2"], **{key: name})
    order = []

    for _ in range(6):
        give_back(*claim_as_worker("jobs"))
        message = claim_one("jobs")
        order.append(message.data)
        message.complete()

    assert order == ["a1", "b1", "c1", "a2", "b2", "c2"]


@each_rate
@each_outcome
def test_token_is_refunded_once(backlog, option, outcome):
    backlog(**{option: "3/h"})
    message, *_ = claim_as_worker("jobs", 3)

    give_back(message, message, outcome=outcome)
    give_back(message, outcome=outcome)

    assert len(claim_ids("jobs")) == 1


@each_outcome
@pytest.mark.parametrize("is_claimed_again", [False, True])
def test_lost_lease_gets_no_refund(backlog, clock, outcome, is_claimed_again):
    backlog(rate="9/h", rate_per_key="9/h")
    lost = claim_one("jobs", lock_duration=1)
    clock.advance(1)
    if is_claimed_again:
        reap()
        assert lost.pk in claim_ids("jobs")
    before = all_rows()

    assert give_back(lost, outcome=outcome) == [False]

    assert all_rows() == before


@each_rate
@pytest.mark.parametrize("seconds", [60, 600])
def test_late_refund_causes_no_burst(backlog, clock, option, seconds):
    backlog(**{option: "2/min"})
    (late,) = claim_as_worker("jobs")
    clock.advance(seconds)
    assert len(claim_ids("jobs")) == 2

    give_back(late)

    assert claim_ids("jobs") == []
    clock.advance(60)
    activate()
    assert late.pk in claim_ids("jobs")


@each_rate
def test_claim_from_before_the_rate_gets_no_refund(backlog, clock, option):
    backlog(fair=True)
    free = claim_as_worker("jobs", 3)
    clock.advance(1)
    Queue.objects.configure("jobs", **{option: "2/h"})
    assert len(claim_ids("jobs")) == 2

    give_back(*free)

    assert claim_ids("jobs") == []


def test_claim_from_before_the_clock_went_back_gets_no_refund():
    quota = Quota(Rates([Rate(count=2, period_ms=100)]), at=500).with_starts(2, 2)

    assert quota.without_start(501, 1) == quota


@pytest.mark.parametrize("count", [1, 2, 11, 20, 50])
def test_random_refunds_never_let_the_starts_exceed_the_rate(count):
    chance, rate = random.Random(count), Rate(count=count, period_ms=100 * count)
    quota, claims = Quota(Rates([rate])), []

    for _ in range(2_000):
        quota = quota._replace(at=quota.at + chance.choice([0, 0, 0, 1, 10, 70]))
        if chance.random() < 0.2 and len(claims) > 5:
            for _ in range(chance.randint(1, 2)):
                quota = quota.without_start(claims.pop(-chance.randint(1, 4)), 1)
        elif quota.tokens:
            quota = quota.with_starts(1, 1)
            claims.append(quota.at)

        assert len(claims) <= count or claims[-1] - claims[-1 - count] >= rate.period_ms


@pytest.mark.parametrize("reason", ["no handler", "poison candidate"])
def test_worker_refunds_a_message_that_it_postpones(backlog, reason):
    backlog(rate="1/h")
    (message,) = claim_as_worker("jobs")

    if reason == "no handler":
        deliver(message, {}, "default")
    else:
        give_back(message, outcome=poison_messages.give_back(message).outcome)

    assert claim_ids("jobs") == [2]


def test_postponed_workflow_gets_no_refund(backlog):
    backlog(rate="1/h")
    (message,) = claim_as_worker("jobs")
    message.properties = {WORKFLOW_ROLE: "run"}

    deliver(message, {}, "default")

    assert (message.state, claim_ids("jobs")) == ("scheduled", [])

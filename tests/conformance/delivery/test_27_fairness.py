"""27 Fairness: keys and groups take turns."""

from collections import Counter
from functools import partial

import pytest

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from tests.support.operations import claim_ids, claim_one

from .test_2_cost import steps_of

pytestmark = pytest.mark.django_db


@pytest.fixture
def fair(clock, make_queue):
    return make_queue("jobs", fair=True)


def deliver(claims, limit=8):
    """Claim and complete as a worker with `limit` threads does; return the messages."""
    delivered = []
    for _ in range(claims):
        claimed = Message.objects.claim("jobs", limit=limit)
        Message.objects.complete_many(claimed)
        delivered += claimed
    return delivered


@pytest.mark.rule("27.5")
@pytest.mark.parametrize("options", [{"fair": True}, {"max_in_flight_per_key": 3}], ids=str)
@pytest.mark.parametrize(
    ("backlog", "batch"),
    [
        (200, 200),
        (12, 1),
        pytest.param(1_000, 1_000, marks=pytest.mark.exhaustive),
        pytest.param(1_000, 1, marks=pytest.mark.exhaustive),
    ],
)
def test_newcomer_behind_ten_keys_is_among_the_next_100(clock, make_queue, options, backlog, batch):
    make_queue("jobs", **options)
    for key in "abcdefghij":
        if batch == 1:
            for _ in range(backlog):
                enqueue("jobs", None, limit_key=key)
        else:
            enqueue_many("jobs", range(backlog), limit_key=key)
    deliver(1)

    newcomer = enqueue("jobs", None, limit_key="new")

    assert newcomer in deliver(5)


@pytest.mark.rule("27.5")
@pytest.mark.parametrize("mode", ["standard", "group_fifo"])
@pytest.mark.parametrize("is_fair_at_first", [True, False])
def test_ninth_group_waits_for_one_round(clock, make_queue, mode, is_fair_at_first):
    make_queue("jobs", ordering_mode=mode, fair=is_fair_at_first)
    enqueue_many("jobs", [Draft(n % 100, group_id=f"g{n // 100}") for n in range(800)])
    Queue.objects.configure("jobs", fair=True)
    ninth = enqueue("jobs", None, group_id="ninth")

    delivered = deliver(4)

    assert delivered.index(ninth) == 8
    assert [message.data for message in delivered if message.group_id == "g0"] == [0, 1, 2, 3]


@pytest.mark.rule("27.5")
@pytest.mark.parametrize(
    ("claims", "limit", "shares"), [(12, 1, [4, 4, 4]), (1, 30, [10, 10, 10]), (3, 4, [6, 3, 3])]
)
def test_keys_share_each_claim_and_the_oldest_gets_the_remainder(fair, claims, limit, shares):
    for key in ("a", "b", None):
        enqueue_many("jobs", range(40), limit_key=key)

    delivered = deliver(claims, limit)

    assert list(Counter(message.limit_key for message in delivered).values()) == shares


@pytest.mark.rule("27.5")
def test_one_key_may_use_every_worker_and_a_newcomer_is_next_but_one(fair):
    enqueue_many("jobs", range(200), limit_key="a")

    assert claim_ids("jobs", 150) == list(range(1, 151))
    assert [claim_one("jobs").pk for _ in range(3)] == [151, 152, 153]
    newcomer = enqueue("jobs", None, limit_key="b")
    assert claim_ids("jobs", 3) == [154, newcomer.pk, 155]


@pytest.mark.rule("27.5")
def test_higher_priority_goes_before_every_turn(fair):
    enqueue_many("jobs", range(2), limit_key="a")
    enqueue_many("jobs", range(2), limit_key="b")
    enqueue_many("jobs", range(2), limit_key="b", priority=1)

    assert claim_ids("jobs", 3) == [5, 6, 1]


@pytest.mark.rule("2.1")
def test_queue_without_the_options_serves_the_lowest_id_of_any_group(queue):
    enqueue_many("jobs", [Draft(None, group_id=group) for group in "aaab"])

    assert [message.pk for message in deliver(4, limit=1)] == [1, 2, 3, 4]


@pytest.mark.rule("27.7")
def test_backlog_from_before_the_option_keeps_its_order_and_fills_a_claim(queue):
    enqueue_many("jobs", range(250), priority=1)
    Queue.objects.configure("jobs", fair=True)
    enqueue("jobs", None, limit_key="new")

    claimed = Message.objects.claim("jobs", limit=300, max_bytes=2**40)

    assert [message.pk for message in claimed] == list(range(1, 252))


@pytest.mark.rule("27.7")
def test_queue_that_is_no_longer_fair_serves_the_lowest_id(fair):
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in "aaabbb"])
    assert claim_ids("jobs", 2) == [1, 4]

    Queue.objects.configure("jobs", fair=False)

    assert claim_ids("jobs") == [2, 3, 5, 6]


@pytest.mark.rule("27.6")
@pytest.mark.sqlite_only("counts steps of SQLite")
@pytest.mark.parametrize(
    "options", [{"fair": True}, {"max_in_flight_per_key": 1}, {"rate_per_key": "1/h"}], ids=str
)
def test_claim_does_not_read_the_messages_that_wait_for_their_key(clock, make_queue, options):
    steps = []
    for name, backlog in (("short", 250), ("long", 2_500)):
        make_queue(name, **options)
        enqueue_many(name, [b""] * backlog, limit_key="busy")
        claim_one(name)
        enqueue(name, None, limit_key="new")
        steps.append(steps_of(partial(claim_ids, name, 2)))

    assert steps[1] < 1.1 * steps[0]

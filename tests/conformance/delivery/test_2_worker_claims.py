"""A worker's claim from several queues: its limit, its shares, and the messages that it skips."""

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.claim import claimable, claimable_limits, settle_and_claim
from django_mqlite.queue.delivery.claim_rows import most_per_statement
from django_mqlite.queue.support.base import MAX_CLAIM_BYTES
from django_mqlite.store.base.rules import LARGE_BYTES
from django_mqlite.store.round_trip import ScanRange
from django_mqlite.timing import epoch_ms, now_ms
from tests.support.engines import execute
from tests.support.operations import claim_as_worker, row_of

LARGE = b"x" * (LARGE_BYTES + 1)


@pytest.fixture(autouse=True)
def _large_bodies(settings):
    settings.MQLITE = {"MAX_BODY_BYTES": len(LARGE)}


def claim(queues=("jobs",), **options):
    return settle_and_claim("default", [], queues, worker="w", **options)[1]


def discard_running(**options):
    enqueue("jobs", None, **options)
    (message,) = claim_as_worker("jobs")
    assert Message.objects.discard(message.pk)
    return message


@pytest.mark.parametrize(
    ("options", "queues"),
    [
        ({"limit": 0}, ""),
        ({"limit": 1}, "a"),
        ({"limit": 4}, "aaab"),
        ({"limit": 4, "shares": {"a": 0, None: 9}}, "bbbc"),
        ({"limit": 9, "shares": {"b": 1, None: 4}}, "aaabc"),
        ({"limit": 9, "shares": {"c": 2, None: 1}}, "acc"),
        ({"limit": 1, "prefetch": 1}, "aa"),
        ({"limit": 2, "prefetch": 9}, "aaa"),
        ({"limit": 4, "prefetch": 1}, "aaab"),
        ({"limit": 2, "prefetch": 1, "shares": {None: 1}}, "a"),
        ({"limit": 3, "prefetch": 1, "shares": {"a": 1, None: 2}}, "abb"),
    ],
    ids=str,
)
def test_claim_keeps_to_its_limit_and_shares(make_queue, options, queues):
    for name in "abc":
        make_queue(name)
        enqueue_many(name, range(3))

    messages = claim(["a", "b", "c"], secret="secret", **options)

    assert "".join(message.queue for message in messages) == queues
    assert all(message.claimed_token.startswith("secret") for message in messages)


@pytest.mark.parametrize("options", [{}, {"fair": True}, {"max_in_flight_per_key": 9}], ids=str)
@pytest.mark.parametrize(("with_large", "taken"), [(True, [0, 1]), (False, [0, 2, 3])])
def test_large_message_ends_the_claim_or_is_skipped(make_queue, options, with_large, taken):
    make_queue("jobs", **options)
    make_queue("later")
    keys = "abc" if options else [None] * 3
    sent = [enqueue("jobs", d, limit_key=key) for d, key in zip((1, LARGE, 2), keys, strict=True)]
    sent.append(enqueue("later", 3))

    assert claim(["jobs", "later"], limit=9, with_large=with_large) == [sent[i] for i in taken]


def test_statement_claims_at_most_64_mib_and_one_more_message():
    assert [most_per_statement(size) for size in (LARGE_BYTES - 1, LARGE_BYTES)] == [1, 2]
    assert most_per_statement() == 65
    assert MAX_CLAIM_BYTES == 2**26


@pytest.mark.parametrize(("first", "count"), [(b"small", 2), (LARGE, 1)])
def test_place_of_a_follower_goes_to_the_next_message(queue, first, count):
    discard_running(unique_key="k")
    enqueue("jobs", None, unique_key="k")
    others = enqueue_many("jobs", [first, 2, 3, 4])

    assert claim(limit=2) == others[:count]


@pytest.mark.parametrize(("age", "wait_ms"), [(10, 20_000), (29.5, 1_000)])
def test_follower_waits_for_the_deadline_but_at_least_a_second(queue, clock, age, wait_ms):
    discard_running(unique_key="k")
    follower = enqueue("jobs", None, unique_key="k")
    clock.advance(age)

    assert claim(limit=1) == []
    assert epoch_ms(row_of(follower)["visible_at"]) - now_ms() == wait_ms


def test_message_with_an_earlier_failure_follows_no_other_call(queue, clock):
    older = enqueue("jobs", None, priority=-1)
    clock.advance(1)
    discard_running()
    newer = enqueue("jobs", None)
    for message in claim(limit=2):
        message.abandon(delay=0, error="failed")

    assert claim(limit=2) == [newer, older]


@pytest.mark.sqlite_only("PostgreSQL stores only valid JSON")
@pytest.mark.parametrize("errors", ["{", "[" * 100_000])
def test_unreadable_errors_beside_a_discard_do_not_fail_the_claim(queue, request, errors):
    discard_running()
    damaged, healthy = enqueue_many("jobs", [1, 2])
    execute(connection, "PRAGMA ignore_check_constraints = ON")
    request.addfinalizer(lambda: execute(connection, "PRAGMA ignore_check_constraints = OFF"))
    execute(
        connection, "UPDATE mqlite_messages SET errors = %s WHERE id = %s", [errors, damaged.pk]
    )

    assert claim(limit=2) == [healthy]
    assert DeadLetter.objects.get(pk=damaged.pk).dead_letter_reason == "Unreadable"


def test_prefetch_continues_in_the_priority_of_the_last_message(queue):
    sent = [enqueue("jobs", None, priority=priority) for priority in (2, 1, 0, 0)]

    assert claim(limit=3, prefetch=1) == sent


def test_every_kind_of_claim_has_a_secret_of_128_bits(queue):
    enqueue_many("jobs", range(3))

    messages = Message.objects.claim("jobs") + claim(limit=1, prefetch=1)

    assert [len(message.claimed_token) for message in messages] == [32 + 16] * 3


@pytest.mark.parametrize(("max_bytes", "count"), [(3, 2), (4, 3)])
def test_message_that_exceeds_max_bytes_is_the_last(queue, max_bytes, count):
    enqueue_many("jobs", [b"12"] * 4)

    assert len(Message.objects.claim("jobs", limit=9, max_bytes=max_bytes)) == count


@pytest.mark.parametrize("options", [{"limit": 3}, {"limit": 9, "max_bytes": 2 * len(LARGE)}])
def test_later_statements_of_a_claim_take_only_the_rest(queue, options):
    sent = enqueue_many("jobs", [LARGE, *[LARGE[1:]] * 3])

    assert Message.objects.claim("jobs", **options) == sent[:3]


def test_deleting_claim_takes_no_more_than_the_free_slots(make_queue):
    make_queue("jobs", max_in_flight=2)
    sent = enqueue_many("jobs", range(4), group_id="g")

    assert Message.objects.claim_and_delete("jobs", limit=9) == sent[:2]


def test_last_free_slot_makes_a_queue_claimable(make_queue):
    make_queue("jobs", max_in_flight=1)
    enqueue_many("jobs", [1, 2])

    assert claimable("default") == {"jobs"}
    assert list(claimable_limits("default", [ScanRange("jobs")])) == ["jobs"]
    claim(limit=1)
    assert claimable("default") == set()


def test_deleting_claim_takes_a_large_message_in_its_turn(make_queue):
    make_queue("jobs", fair=True)
    sent = enqueue_many("jobs", [LARGE, 2])

    assert Message.objects.claim_and_delete("jobs", limit=9) == sent


def test_copy_from_the_moment_of_a_discard_follows_the_call(queue, make_queue):
    make_queue("other")

    DeadLetter.objects.redrive([discard_running().pk], into="other")

    assert (claim(["other"], limit=1), Message.objects.get().queue) == ([], "other")


@pytest.mark.django_db(transaction=True)
def test_claim_outside_a_transaction_skips_a_large_message_too(queue):
    _, small = enqueue_many("jobs", [LARGE, 2])

    assert claim(limit=9, with_large=False) == [small]

"""27 Limits per key: at most n leases of each key, and what frees a slot."""

import json

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.serializers.json import DjangoJSONEncoder
from django.db import connection, transaction

from django_mqlite import Draft, enqueue, enqueue_many, publish
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.operations.export_import import Import, export_dead_letters
from django_mqlite.queue.delivery.claim import claimable, settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement, settle_message
from django_mqlite.queue.upkeep.sweeps import interrupt
from django_mqlite.types import Abandonment, Completion
from django_mqlite.worker.upkeep.reaper import run_all
from tests.support.engines import execute
from tests.support.operations import (
    activate,
    claim_ids,
    claim_one,
    dead_letter,
    deferred,
    overwrite,
    reap,
)

pytestmark = pytest.mark.django_db

messages, letters = Message.objects, DeadLetter.objects


@pytest.fixture
def one_per_key(clock, make_queue):
    return make_queue("jobs", max_in_flight_per_key=1)


def send(keys, queue="jobs", **options):
    """Enqueue a message for each letter; "-" has no key."""
    drafts = [Draft(None, limit_key=None if key == "-" else key) for key in keys]
    return enqueue_many(queue, drafts, **options)


@pytest.mark.rule("27.1")
@pytest.mark.parametrize("fair", [False, True])
@pytest.mark.parametrize("batch", [1, 100])
def test_each_key_gets_its_limit_and_no_key_gets_no_limit(clock, make_queue, fair, batch):
    make_queue("jobs", max_in_flight_per_key=2, fair=fair)
    send("aaabbbc---")

    claimed = [id for _ in range(10) for id in claim_ids("jobs", batch)]

    assert sorted(claimed) == [1, 2, 4, 5, 7, 8, 9, 10]
    assert claimable(messages.database) == set()


@pytest.mark.rule("27.1")
def test_limit_above_the_number_of_admitted_messages_is_exact(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=70)
    send("a" * 80)

    assert claim_ids("jobs") == list(range(1, 71))


@pytest.mark.rule("27.1")
def test_keys_are_exact_text_and_belong_to_one_queue(one_per_key, make_queue):
    make_queue("other", max_in_flight_per_key=1)
    keys = ["a", "A", "a ", "key:a", "group:a", "%", "'\"\\", "1", "01", "🐘"]
    send(keys * 2)
    enqueue("jobs", None, group_id="a")
    send("a", "other")

    assert claim_ids("jobs") == [*range(1, 11), 21]
    assert claim_ids("other") == [22]


@pytest.mark.rule("27.1")
def test_limit_per_key_combines_with_the_limits_of_the_queue(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=1, max_in_flight=2, rate="3/min")
    send("aaabcd")
    first = messages.claim("jobs", limit=9)
    assert [message.pk for message in first] == [1, 4]
    assert claim_ids("jobs") == []

    messages.complete_many(first)

    assert claim_ids("jobs") == [5]


@pytest.mark.rule("27.1")
def test_deferred_message_needs_a_slot_of_its_key(one_per_key):
    first, second, other = (deferred("jobs", limit_key=key) for key in "aab")
    send("a")

    claimed = messages.claim_deferred("jobs", [other.pk, second.pk, first.pk])

    assert claimed == [second, other]
    assert claim_ids("jobs") == []
    assert messages.claim_deferred("jobs", [first.pk]) == []
    claimed[0].complete()
    assert claim_ids("jobs") == [4]


@pytest.mark.rule("27.1")
def test_claim_and_delete_needs_a_free_slot_but_takes_none(one_per_key):
    send("aabb")
    claim_one("jobs")

    assert [message.pk for message in messages.claim_and_delete("jobs", limit=9)] == [3, 4]


@pytest.mark.rule("27.1")
def test_repeated_attempt_takes_no_other_slot(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=2)
    send("aaa")

    first, again = (claim_one("jobs", attempt_id="x") for _ in range(2))

    assert again.lease == first.lease
    assert claim_ids("jobs") == [2]


@pytest.mark.rule("27.1")
def test_expired_lease_keeps_its_slot_until_it_is_released(one_per_key, clock):
    send("aa")
    claim_one("jobs")
    clock.advance(30)
    assert claim_ids("jobs") == []

    reap()

    assert claim_ids("jobs") == [1]


ENDS = {
    "complete": (2, lambda m: m.complete()),
    "retain": (2, lambda m: settle_message(messages.database, m, Completion(retain_ms=60_000))),
    "reject": (2, lambda m: m.reject("Broken")),
    "defer": (2, lambda m: m.defer()),
    "discard": (2, lambda m: messages.discard(m.pk)),
    "retry later": (2, lambda m: m.abandon(delay=5)),
    "uncounted retry": (
        2,
        lambda m: settle_message(messages.database, m, Abandonment(delay_ms=5, counts=False)),
    ),
    "retry now": (1, lambda m: m.abandon(delay=0)),
    "release": (1, lambda m: messages.release(m.pk, seen=m.lease_fingerprint)),
    "interrupt": (1, lambda m: interrupt("default", [m.lease], reason="stopped")),
}


@pytest.mark.rule("27.2")
@pytest.mark.parametrize(("next_id", "end"), ENDS.values(), ids=ENDS)
def test_end_of_a_lease_frees_one_slot(one_per_key, next_id, end):
    send("aaa")
    held = claim_one("jobs")
    assert claimable(messages.database) == set()

    end(held)

    assert claimable(messages.database) == {"jobs"}
    assert claim_ids("jobs") == [next_id]


@pytest.mark.rule("27.2")
def test_worker_refills_a_slot_in_the_transaction_that_frees_it(one_per_key):
    send("aaa")
    done = Settlement(claim_one("jobs"), Completion())

    held, claimed = settle_and_claim(messages.database, [done], ["jobs"], limit=9, worker="w")

    assert (list(held), [message.pk for message in claimed]) == ([True], [2])


@pytest.mark.rule("27.2")
def test_delayed_message_holds_no_slot_and_needs_one_when_due(one_per_key, clock):
    send("a", delay=5)
    send("a")
    held = claim_one("jobs")
    clock.advance(5)
    activate()
    assert (held.pk, claim_ids("jobs")) == (2, [])

    held.complete()

    assert claim_ids("jobs") == [1]


@pytest.mark.rule("27.2")
def test_rollback_restores_slots_and_messages(one_per_key):
    send("aa")
    held = claim_one("jobs")
    send("b")

    with transaction.atomic():
        held.complete()
        send("c")
        assert len(messages.claim_and_delete("jobs", limit=9)) == 3
        transaction.set_rollback(True)

    assert claim_ids("jobs") == [3]


REMOVALS = {
    "discard": lambda clock: messages.discard(1),
    "delete": lambda clock: messages.filter(pk=1).delete(),
    "time to live": lambda clock: (clock.advance(5), run_all("default")),
}


@pytest.mark.rule("27.3")
@pytest.mark.parametrize("remove", REMOVALS.values(), ids=REMOVALS)
def test_removal_of_an_admitted_message_admits_the_next(one_per_key, clock, remove):
    send("a", ttl=5)
    send("aa")
    run_all("default")

    remove(clock)

    assert claim_ids("jobs") == [2]


@pytest.mark.rule("27.3")
def test_next_enqueue_repairs_a_key_whose_mark_another_program_deleted(one_per_key):
    send("aa")
    claim_one("jobs").complete()
    execute(connection, "DELETE FROM mqlite_dedup")

    send("a")

    assert claim_ids("jobs") == [2]


@pytest.mark.rule("27.3")
def test_reaper_admits_in_a_queue_that_nobody_claims_from(one_per_key):
    send("aaa")
    claim_one("jobs").complete()

    run_all("default")

    assert [message.pk for message in messages.exclude(turn=0)] == [2]


def import_and_redrive(letter):
    (exported,) = export_dead_letters(letters.all())
    document = json.loads(json.dumps(exported, cls=DjangoJSONEncoder))
    letters.purge([letter.pk])
    importer = Import("default")
    importer.check(document)
    importer.store([document], lambda count: None)
    letters.filter(queue="jobs").retry()


RETURNS = {
    "in place": ("jobs", lambda letter: letters.redrive([letter.pk])),
    "edited": ("jobs", lambda letter: letters.redrive_with(letter.pk, "new")),
    "into": ("other", lambda letter: letters.redrive([letter.pk], into="jobs")),
    "imported": ("jobs", import_and_redrive),
}


@pytest.mark.rule("27.3")
@pytest.mark.parametrize(("origin", "redrive"), RETURNS.values(), ids=RETURNS)
def test_redriven_message_waits_for_a_slot_of_its_key(one_per_key, make_queue, origin, redrive):
    make_queue("other", fair=True)
    letter = dead_letter(origin, limit_key="a")
    send("a")
    held = claim_one("jobs")

    redrive(letter)

    assert claim_ids("jobs") == []
    held.complete()
    assert claim_one("jobs").limit_key == "a"


@pytest.mark.rule("27.3")
def test_emptied_queue_keeps_the_slots_of_its_leases(one_per_key):
    send("aabb")
    claim_one("jobs")

    messages.filter(queue="jobs").delete()
    send("ab")

    assert claim_ids("jobs") == [6]


@pytest.mark.rule("27.3")
def test_deleted_queue_leaves_no_slot_or_token_in_use(clock, make_queue):
    for _ in range(2):
        Queue.objects.create_queue("jobs", max_in_flight_per_key=1, rate_per_key="1/h")
        send("aa")
        assert len(claim_ids("jobs")) == 1
        assert Queue.objects.delete_queue("jobs", everything=True)


@pytest.mark.rule("27.3")
def test_paused_queue_delivers_nothing_and_loses_no_turn(one_per_key):
    aside = deferred("jobs", limit_key="z")
    send("abcdefghijklmnop" * 2)

    one_per_key.pause()
    assert claim_ids("jobs", 1) == messages.claim_and_delete("jobs") == []
    assert messages.claim_deferred("jobs", [aside.pk]) == []
    one_per_key.resume()

    assert claim_ids("jobs") == list(range(2, 18))


@pytest.mark.rule("27.4")
def test_key_admits_by_priority_and_then_by_age(one_per_key):
    for priority in (0, 0, 5, -1, 5):
        enqueue("jobs", None, limit_key="a", priority=priority)

    assert [messages.claim_and_delete("jobs")[0].pk for _ in range(5)] == [3, 5, 1, 2, 4]


@pytest.mark.rule("27.7")
def test_changed_limit_applies_from_the_next_claim_and_ends_no_lease(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=3)
    send("a" * 9)
    first, second = messages.claim("jobs", limit=2)

    Queue.objects.configure("jobs", max_in_flight_per_key=1)
    assert claim_ids("jobs") == []
    first.complete()
    assert claim_ids("jobs") == []
    second.complete()
    assert claim_ids("jobs") == [3]

    Queue.objects.configure("jobs", max_in_flight_per_key=3)
    assert claim_ids("jobs") == [4, 5]

    Queue.objects.configure("jobs", max_in_flight_per_key=None)
    assert claim_ids("jobs") == [6, 7, 8, 9]


@pytest.mark.rule("27.7")
@pytest.mark.parametrize("is_redriven", [False, True])
def test_new_limit_counts_the_leases_from_before(one_per_key, is_redriven):
    letter = dead_letter("jobs", limit_key="a")
    send("aa")
    Queue.objects.configure("jobs", max_in_flight_per_key=None)
    letters.redrive([letter.pk] if is_redriven else [])
    held = claim_one("jobs")

    Queue.objects.configure("jobs", max_in_flight_per_key=1)

    assert claim_ids("jobs") == []
    held.complete()
    assert len(claim_ids("jobs")) == 1


@pytest.mark.rule("27.9")
def test_published_copies_count_in_their_own_queues(clock, db):
    Subscription.objects.subscribe("events", "one", max_in_flight_per_key=1)
    Subscription.objects.subscribe("events", "two", max_in_flight_per_key=2)

    publish("events", None, limit_key="a")
    messages.publish_many("events", [1, 2], limit_key="a")

    assert [len(claim_ids(queue)) for queue in ("one", "two")] == [1, 2]


SENDERS = {
    "enqueue": lambda: enqueue("plain", None, limit_key="a"),
    "unique": lambda: enqueue("plain", None, limit_key="a", unique_key="k"),
    "debounced": lambda: enqueue("plain", None, limit_key="a", unique_key="k", debounce=5),
    "bulk": lambda: send("-a", "plain"),
    "publish": lambda: publish("events", None, limit_key="a"),
}


@pytest.mark.rule("27.9")
@pytest.mark.parametrize("store", SENDERS.values(), ids=SENDERS)
def test_queue_without_limits_stores_the_key_for_a_later_one(store):
    Subscription.objects.subscribe("events", "plain", max_in_flight=1)

    store()

    assert messages.filter(queue="plain", limit_key="a").count() == 1


@pytest.mark.rule("27.9")
def test_fair_is_refused_with_strict_order(make_queue):
    sentence = "fair cannot be combined with the ordering_mode strict_fifo, "
    make_queue("ordered", ordering_mode="strict_fifo")
    make_queue("keyed", fair=True)

    with pytest.raises(ImproperlyConfigured, match=sentence):
        make_queue("both", ordering_mode="strict_fifo", fair=True)
    with pytest.raises(ImproperlyConfigured, match=sentence):
        Queue.objects.configure("ordered", fair=True)
    with pytest.raises(ImproperlyConfigured, match=sentence):
        Queue.objects.configure("keyed", ordering_mode="strict_fifo")


@pytest.mark.rule("27.7")
def test_reaper_finds_a_message_without_a_turn_behind_a_saturated_key(make_queue, clock):
    make_queue("limited", max_in_flight_per_key=1)
    Message.objects.enqueue_many("limited", range(120), limit_key="busy")
    Message.objects.claim("limited")
    hidden = Message.objects.enqueue("limited", "without a turn")
    overwrite(Message.objects.filter(pk=hidden.pk), turn=None)
    assert Message.objects.claim("limited") == []

    run_all("default")

    assert [message.pk for message in Message.objects.claim("limited", limit=9)] == [hidden.pk]

"""27 Debounce: a burst of enqueues becomes one delivery with the last body."""

from datetime import timedelta
from functools import partial

import pytest
from django.db import transaction

from django_mqlite import Draft, enqueue, enqueue_many, publish, timing
from django_mqlite.message import TASK
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import DeadLetter, Message, Subscription
from tests.support.operations import activate, claim_one, reap, row_of

pytestmark = [pytest.mark.django_db, pytest.mark.rule("27.10")]

change = partial(enqueue, "jobs", unique_key="k", debounce=5)


def data_after(clock, seconds, queue="jobs"):
    clock.advance(seconds)
    activate()
    return [message.data for message in Message.objects.claim_and_delete(queue, limit=9)]


def test_burst_is_delivered_once_with_the_last_body(queue, clock):
    for number in range(5):
        change(number)
        assert data_after(clock, 4.999) == []

    assert data_after(clock, 0.001) == [4]


def test_repeats_delay_no_longer_than_the_maximum_of_the_first(queue, clock):
    change(0, debounce_max=9)
    for number in (1, 2):
        assert data_after(clock, 4) == []
        change(number, debounce_max=60)

    assert data_after(clock, 0.999) == []
    assert data_after(clock, 0.001) == [2]


def test_repeat_returns_the_replaced_message(clock, make_queue):
    make_queue("jobs", fair=True)
    first = change([1], message_id="first", subject="old", limit_key="a", ttl=60, debounce_max=30)
    start = first.enqueued_at
    assert (first.duplicate, first.replaced, first.state) == (False, False, "scheduled")
    assert first.visible_at == start + timedelta(seconds=5)
    assert first.debounce_until == start + timedelta(seconds=30)
    clock.advance(2)

    second = change("text", message_id="second", limit_key="b", priority=3, properties={"p": "v"})

    assert (second.pk, second.duplicate, second.message_id) == (first.pk, True, "first")
    assert second.replaced
    assert (second.data, second.subject, second.properties) == ("text", None, {"p": "v"})
    assert (second.limit_key, second.priority, second.enqueued_at) == ("b", 3, start)
    assert second.visible_at == start + timedelta(seconds=7)
    assert second.expires_at == start + timedelta(seconds=67)
    assert data_after(clock, 64) == ["text"]


def set_aside(settle):
    def step(clock, first):
        clock.advance(5)
        activate()
        settle(claim_one("jobs"))

    return step


def redrive(clock, first):
    Message.objects.discard(first.pk)
    DeadLetter.objects.redrive([first.pk], delay=1)


def set_back_after_activation(clock, first):
    clock.advance(5)
    activate()
    clock.advance(-5)


TOO_LATE = {
    "due without a reaper": lambda clock, first: clock.advance(5),
    "active": lambda clock, first: (clock.advance(5), activate()),
    "clock set back": set_back_after_activation,
    "run now": lambda clock, first: Message.objects.run_now(first.pk),
    "being delivered": set_aside(lambda message: None),
    "awaiting a retry": set_aside(lambda message: message.abandon(delay=60)),
    "deferred": set_aside(lambda message: message.defer()),
    "redriven": redrive,
}


@pytest.mark.parametrize("step", TOO_LATE.values(), ids=TOO_LATE)
def test_change_after_the_message_was_due_is_a_new_message(queue, clock, step):
    first = change("old")
    step(clock, first)

    second, third = change("newer"), change("newest")

    assert (second.duplicate, third.pk) == (False, second.pk)
    assert Message.objects.get(pk=first.pk).data == "old"
    Message.objects.discard(first.pk)
    assert data_after(clock, 5) == ["newest"]


@pytest.mark.rule("13.2")
@pytest.mark.parametrize("step", ["active", "run now"])
def test_unique_key_is_held_until_the_message_becomes_active(queue, clock, step):
    first = change("debounced")
    assert enqueue("jobs", "skipped", unique_key="k").data == "debounced"

    TOO_LATE[step](clock, first)

    assert not enqueue("jobs", "stored", unique_key="k").duplicate


@pytest.mark.parametrize("delay", [0, 3])
def test_holder_that_is_not_debounced_keeps_its_body_and_loses_the_key(queue, clock, delay):
    plain = enqueue("jobs", "plain", unique_key="k", delay=delay)

    change("debounced")

    assert row_of(plain)["unique_key"] is None
    assert data_after(clock, 5) == ["plain", "debounced"]


def test_expired_holder_is_ended_and_not_replaced(queue, clock):
    change("old", ttl=1)
    clock.advance(6)

    change("new", ttl=1)

    assert data_after(clock, 5) == ["new"]


def test_window_does_not_drop_a_body_that_comes_back(clock, make_queue):
    make_queue("jobs", dedup_window=600)
    for data in "ABA":
        change(data)
    assert data_after(clock, 5) == ["A"]

    change("A")

    assert data_after(clock, 5) == ["A"]


def test_window_drops_a_repeated_message_id(clock, make_queue):
    make_queue("jobs", dedup_window=600)

    replaced = [change(data, message_id=data).replaced for data in "ABCAB"]

    assert replaced == [False, True, True, False, False]
    assert data_after(clock, 5) == ["C"]


def test_message_keeps_its_place_in_its_group_and_never_changes_the_group(queue, clock):
    change("replaced", group_id="g")
    enqueue("jobs", "behind", group_id="g")
    change("first", group_id="g")

    change("elsewhere", group_id="h")

    assert data_after(clock, 5) == ["first", "behind", "elsewhere"]


def test_batch_keeps_the_last_item_of_each_key(queue, clock):
    drafts = [Draft(number, unique_key=key, debounce=5) for number, key in enumerate("abab")]

    stored = enqueue_many("jobs", [*drafts, "plain"])

    assert [message.duplicate for message in stored] == [False, False, True, True, False]
    assert data_after(clock, 5) == [2, 3, "plain"]


def test_each_subscription_debounces_its_copy(clock):
    for name in ("one", "two"):
        Subscription.objects.subscribe("events", name)

    for number in range(3):
        publish("events", number, unique_key="k", debounce=5)

    assert data_after(clock, 5, "one") == data_after(clock, 0, "two") == [2]


def test_rollback_restores_the_body_and_the_time(queue, clock):
    change("kept")
    clock.advance(4)

    with transaction.atomic():
        change("undone")
        transaction.set_rollback(True)

    assert data_after(clock, 1) == ["kept"]


def test_debounced_message_waits_for_a_slot_of_its_last_limit_key(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=1)
    enqueue("jobs", None, limit_key="busy")
    held = claim_one("jobs")
    change("old", limit_key="free")
    change("new", limit_key="busy")
    assert data_after(clock, 5) == []

    held.complete()

    assert data_after(clock, 0) == ["new"]


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"unique_key": None}, "debounce needs a unique_key"),
        ({"debounce": None, "debounce_max": 5}, "debounce_max needs debounce"),
        ({"debounce_max": 4}, "debounce_max must be at least as long as debounce"),
        ({"delay": 0}, "do not pass delay or visible_at too"),
        ({"visible_at": timing.moment(1)}, "do not pass delay or visible_at too"),
        ({"debounce": 0}, "debounce must be "),
    ],
)
def test_contradicting_options_are_refused(queue, options, sentence):
    with pytest.raises(ValueError, match=sentence):
        change(None, **options)


@pytest.mark.rule("27.10")
@pytest.mark.parametrize(
    ("other", "is_replaced"),
    [
        ({"content_type": TASK, "subject": "shop.reindex"}, True),
        ({"content_type": TASK, "subject": "shop.purge"}, False),
        ({"subject": "shop.reindex"}, False),
    ],
)
def test_task_is_replaced_only_by_the_same_task(queue, other, is_replaced):
    options = {"unique_key": "article-1", "debounce": 5}
    enqueue("jobs", b"{}", content_type=TASK, subject="shop.reindex", **options)

    repeat = enqueue("jobs", b"{}", **other, **options)

    assert (repeat.replaced, Message.objects.count()) == (is_replaced, 1 if is_replaced else 2)


def delivered(clock, data, **options):
    change(data, **options)
    clock.advance(5)
    activate()
    return claim_one("jobs")


@pytest.mark.rule("27.12")
@pytest.mark.parametrize("options", [{}, {"limit_key": "a", "priority": 3}], ids=["plain", "keyed"])
def test_changes_during_a_delivery_wait_for_its_end_as_one(make_queue, clock, options):
    make_queue("jobs", fair=bool(options))
    old = delivered(clock, "old", **options)
    for data in ("newer", "newest"):
        change(data, **options)
        change("other", unique_key="other")
        assert data_after(clock, 5) == ["other"]

    old.complete()

    assert data_after(clock, 0) == ["newest"]


@pytest.mark.rule("27.12")
def test_retry_comes_before_the_newer_message(queue, clock):
    delivered(clock, "old").abandon(delay=600)

    change("new")

    assert (data_after(clock, 5), data_after(clock, 600)) == (["old", "new"], [])


@pytest.mark.rule("27.12")
def test_redelivery_after_a_crash_comes_before_the_newer_message(queue, clock):
    delivered(clock, "old")
    change("new")

    early = data_after(clock, 60)
    reap()

    assert early + data_after(clock, 60) == ["old", "new"]


@pytest.mark.rule("27.12")
def test_message_that_keeps_failing_gives_way_to_the_newer_one(queue, clock):
    delivered(clock, "broken").abandon(delay=600)

    delivered(clock, "corrected").abandon(delay=600)

    assert (data_after(clock, 0), DeadLetter.objects.get().data) == (["corrected"], "broken")


@pytest.mark.rule("27.12")
@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("into", [None, "other"])
def test_redrive_skips_superseded_messages(queue, make_queue, clock, into, group):
    make_queue("other")
    (old := delivered(clock, "old", group_id=group)).reject("Down")
    delivered(clock, "newer", group_id=group).complete()
    (newest := delivered(clock, "newest", group_id=group)).reject("Down")

    count = DeadLetter.objects.redrive([old.pk, newest.pk], into=into)

    assert (list(count.duplicates), data_after(clock, 0, into or "jobs")) == ([old.pk], ["newest"])


@pytest.mark.rule("27.12")
def test_run_of_a_workflow_keeps_its_retries_and_can_be_resumed(queue, clock):
    run = {"properties": {WORKFLOW_ROLE: "run"}}
    delivered(clock, "old", **run).abandon(delay=1)
    delivered(clock, "new", **run).abandon(delay=0)
    (old := claim_one("jobs")).reject("Down")

    DeadLetter.objects.redrive([old.pk])

    assert data_after(clock, 0) == ["old", "new"]

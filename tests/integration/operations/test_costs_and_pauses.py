"""A message that is copied or moved keeps its cost, and obeys the limits of its new queue."""

import json

import pytest
from django.core.serializers.json import DjangoJSONEncoder

from django_mqlite import CostRefused, enqueue, enqueue_many, publish
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.operations import queue_moves
from django_mqlite.operations.export_import import Import, export_dead_letters
from tests.support.operations import claim_ids, dead_letter

pytestmark = pytest.mark.rule("17.12")


@pytest.fixture(autouse=True)
def other(queue, make_queue):
    return make_queue("other")


def exported():
    letters = list(export_dead_letters(DeadLetter.objects.all()))
    return json.loads(json.dumps(letters, cls=DjangoJSONEncoder))


def import_into_other(documents):
    importing = Import("default", into="other")
    for document in documents:
        importing.check(document)
    importing.store(documents, lambda count: None)


def move(**options):
    enqueue("jobs", None, **options)
    Message.objects.filter(queue="jobs").reschedule(queue="other")


def retry_into(**options):
    dead_letter("jobs", **options)
    DeadLetter.objects.all().retry(into="other")


def retry(**options):
    enqueue("other", None, delay=0.001, **options)
    Message.objects.all().discard()
    DeadLetter.objects.all().retry(discarded=True)
    Message.objects.all().reschedule(run_after=0)


def edit(**options):
    enqueue("other", None, **options)
    Message.objects.all().discard()
    DeadLetter.objects.redrive_with(DeadLetter.objects.get().pk, "new")


def export_and_import(**options):
    dead_letter("jobs", **options)
    import_into_other(exported())
    DeadLetter.objects.filter(queue="other").retry()


each_way = pytest.mark.parametrize(
    "arrive", [move, retry_into, retry, edit, export_and_import], ids=lambda way: way.__name__
)


@each_way
def test_message_keeps_its_cost_group_and_key(arrive):
    arrive(cost=7, group_id="g", limit_key="k")

    arrived = Message.objects.get(queue="other")

    assert (arrived.state, arrived.cost) == ("active", 7)
    assert (arrived.group_id, arrived.limit_key) == ("g", "k")


@pytest.mark.rule("17.13")
@each_way
@pytest.mark.parametrize("scope", [{"key": "k"}, {"group": "g"}], ids=str)
def test_message_obeys_the_pauses_of_its_new_queue(arrive, other, scope):
    other.pause(**scope)

    arrive(group_id="g", limit_key="k")
    assert claim_ids("other") == []

    other.resume(**scope)
    assert len(claim_ids("other")) == 1


@pytest.mark.rule("17.13")
def test_moved_message_leaves_the_pause_of_its_old_queue(queue):
    queue.pause(key="k")

    move(limit_key="k")

    assert len(claim_ids("other")) == 1


@pytest.mark.parametrize("arrive", [move, retry_into], ids=lambda way: way.__name__)
@pytest.mark.parametrize("of_key", [False, True])
def test_queue_whose_limit_is_too_low_gets_none_of_the_messages(arrive, of_key):
    if of_key:
        Queue.objects.configure_key("other", "k", cost_rate="5/h")
    else:
        Queue.objects.configure("other", cost_rate="5/h")
    dead_letter("jobs") if arrive is retry_into else enqueue("jobs", None)

    with pytest.raises(CostRefused, match="cost of 7 is above the cost_rate 5/h"):
        arrive(cost=7, limit_key="k")

    assert list(Message.objects.values_list("queue", flat=True)) == ["jobs", "jobs"]


def test_too_costly_message_can_be_rescheduled_and_retried_in_its_queue():
    enqueue("jobs", None, cost=7)
    Queue.objects.configure("jobs", cost_rate="5/h")

    assert Message.objects.all().reschedule(queue="jobs", priority=1) == 1
    for _ in range(2):
        assert claim_ids("jobs") == []
        assert DeadLetter.objects.get().dead_letter_reason == "CostTooHigh"
        assert DeadLetter.objects.all().retry() == 1


def test_export_of_an_earlier_release_has_the_cost_one():
    dead_letter("jobs", cost=7)
    (document,) = exported()
    del document["cost"]

    import_into_other([document])

    assert Message.objects.get(queue="other").cost == 1
    with pytest.raises(ValueError, match="cost must be between"):
        import_into_other([document | {"cost": -1}])


def test_topic_copies_the_cost_to_all_subscriptions_or_none():
    for name in ("audit", "billing"):
        Subscription.objects.subscribe("orders", name)
    Queue.objects.configure("billing", cost_rate="5/h")

    assert [copy.cost for copy in publish("orders", None, cost=5)] == [5, 5]
    with pytest.raises(CostRefused, match="billing"):
        publish("orders", None, cost=6)

    assert Message.objects.count() == 2


@pytest.mark.rule("17.13")
@pytest.mark.sqlite_only("PostgreSQL moves every group at once")
def test_group_moves_in_parts_only_during_a_pause_without_an_end(queue, monkeypatch):
    monkeypatch.setattr(queue_moves, "MAX_MOVED", 3)
    enqueue_many("jobs", range(7), group_id="g")
    queue.pause(until="1h")

    with pytest.raises(ValueError, match="first, without an end"):
        Message.objects.all().reschedule(queue="other")

    queue.pause()
    assert Message.objects.all().reschedule(queue="other") == 7

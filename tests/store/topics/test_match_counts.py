"""The counts of the published messages that the filters of subscriptions have matched."""

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message, MetaEntry, Subscription
from django_mqlite.monitoring.health import health
from django_mqlite.topics.match_counts import match_counts, merge_match_counts
from django_mqlite.worker.upkeep.reaper import run_all
from tests.support.engines import Running
from tests.support.operations import overwrite
from tests.support.statements import writes_of

ROWS = MetaEntry.objects.filter(key__startswith="matches:")


@pytest.fixture(autouse=True)
def subscriptions(db, clock):
    Subscription.objects.subscribe("orders", "all")
    Subscription.objects.subscribe("orders", "paid", filter="subject == 'paid'")


def publish(*subjects: str) -> None:
    for subject in subjects:
        Message.objects.publish("orders", 1, subject=subject)


def counts() -> dict[str, tuple[int, int]]:
    return match_counts("default", dict(Subscription.objects.values_list("pk", "filter")))


def test_publishes_are_counted_for_subscriptions_with_a_filter():
    publish("paid", "placed", "placed")
    Message.objects.publish_many("orders", [1, 2, 3], subject="paid")

    assert counts() == {"paid": (4, 2)}


def test_topic_without_filters_writes_no_counts():
    Subscription.objects.unsubscribe("paid")

    publish("paid")

    assert not ROWS.exists()


def test_publish_that_is_rolled_back_is_not_counted():
    publish("placed")
    with transaction.atomic():
        publish("paid")
        transaction.set_rollback(True)

    assert counts() == {"paid": (0, 1)}


def test_changed_filter_is_counted_from_zero():
    publish("paid", "placed")

    Subscription.objects.subscribe("orders", "paid", filter="subject == 'Paid'")
    publish("paid")

    assert counts() == {"paid": (0, 1)}


def test_health_names_a_filter_until_its_first_match():
    silent = [health("default").silent_subscriptions]
    for subject in ("placed", "paid"):
        publish(subject)
        silent.append(health("default").silent_subscriptions)

    assert silent == [(), ("paid",), ()]


def test_merge_is_bounded_and_keeps_the_sums():
    publish("paid", "placed", "placed", "paid", "placed")

    assert merge_match_counts("default", limit=3) == 3

    assert (ROWS.count(), counts()) == (2, {"paid": (2, 3)})


def test_reaper_merges_the_counts_and_then_only_reads():
    publish("paid", "placed", "placed")

    run_all("default")
    with CaptureQueriesContext(connection) as captured:
        merge_match_counts("default", limit=10)

    assert (ROWS.count(), counts()) == (1, {"paid": (1, 2)})
    assert writes_of(captured) == []


def test_merge_drops_the_counts_of_a_deleted_subscription():
    publish("paid", "placed")
    Subscription.objects.unsubscribe("paid")

    merge_match_counts("default", limit=10)

    assert not ROWS.exists()


@pytest.mark.parametrize("text", ["{", "[]", '{"a": 1}', '{"a": [1]}', '{"a": [1, Infinity]}'])
def test_damaged_counts_are_left_out(text):
    publish("paid")
    overwrite(ROWS, value=text)
    publish("placed")

    merge_match_counts("default", limit=10)

    assert counts() == {"paid": (0, 1)}


@pytest.mark.postgresql_only("SQLite has one writer at a time")
@pytest.mark.django_db(transaction=True)
def test_open_transactions_stop_neither_publishes_nor_merges():
    publish("paid", "paid")

    def publish_and_merge() -> None:
        with connection.cursor() as cursor:
            cursor.execute("SET lock_timeout = '1s'")
        publish("placed", "placed")
        assert merge_match_counts("default", limit=10) == 1

    with transaction.atomic():
        merge_match_counts("default", limit=10)
        publish("paid")
        assert Running(publish_and_merge).end() is None

    assert counts() == {"paid": (3, 2)}

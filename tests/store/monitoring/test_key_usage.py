"""The busiest keys, and the backlog that keys throttle, as statistics and health report them."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import Draft, enqueue, enqueue_many, timing
from django_mqlite.exceptions import QueueNotFound
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.health import health
from django_mqlite.queue.workers import register
from tests.support.operations import activate, claim_ids, claim_one, record

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("clock")]


def backlog(count: int, **options) -> None:
    enqueue_many("jobs", range(count), **options)


def busiest(**options) -> list[tuple[str, bool, int, int]]:
    keys = Queue.objects.busiest_keys("jobs", **options)
    return [(key.key, key.is_group, key.waiting, key.in_flight) for key in keys]


def condition() -> tuple[int, list[str]]:
    """Return the messages that keys throttle, and the problems while a worker is live."""
    register("default", record())
    codes = [problem.code for problem in health("default").found]
    return Queue.objects.stats_of("jobs").held_by_keys, codes


def test_busiest_keys_are_sorted_by_their_messages(make_queue):
    make_queue("jobs", max_in_flight_per_key=2, retain_completed=60)
    make_queue("other", fair=True)
    enqueue("other", 1, limit_key="a")
    backlog(2, limit_key="a")
    backlog(5, limit_key="b:c")
    backlog(9, limit_key="a", delay=60)
    backlog(9, group_id="g")
    backlog(9)
    Message.objects.claim("jobs", limit=100)[0].complete()

    assert busiest() == [("b:c", False, 3, 2), ("a", False, 0, 1)]
    assert busiest(limit=1) == [("b:c", False, 3, 2)]


def test_fair_queue_lists_groups_beside_keys(make_queue):
    make_queue("jobs", fair=True)
    backlog(4, group_id="a")
    claim_one("jobs")
    backlog(2, limit_key="a")
    backlog(1, group_id="b")

    assert busiest() == [("a", True, 3, 1), ("a", False, 2, 0), ("b", True, 1, 0)]


def test_message_that_waits_for_a_token_counts_as_waiting(make_queue):
    make_queue("jobs", rate_per_key="1/min")
    backlog(3, limit_key="a")
    claim_ids("jobs")

    assert busiest() == [("a", False, 2, 1)]


def test_busiest_keys_include_untracked_and_blocked_messages(queue):
    backlog(3, limit_key="a", group_id="g")
    backlog(2, limit_key="b")
    backlog(9, group_id="h")

    queue.pause(key="b")
    assert busiest() == [("a", False, 3, 0), ("b", False, 2, 0)]

    claim_ids("jobs")
    assert busiest() == [("a", False, 2, 1), ("b", False, 2, 0)]


def test_own_limit_replaces_the_default_in_the_statistics(make_queue, clock):
    make_queue("jobs", max_in_flight_per_key=2, lock_duration=600)
    Queue.objects.configure_key("jobs", "low", max_in_flight=1)
    backlog(4, limit_key="low")
    backlog(4, limit_key="high")
    claim_ids("jobs")
    clock.advance(100)
    assert condition() == (5, [])

    Queue.objects.configure_key("jobs", "high", max_in_flight=3)

    assert condition() == (3, ["late"])


def test_many_keys_without_tokens_are_held(make_queue, clock):
    make_queue("jobs", rate_per_key="1/h")
    drafts = [Draft(None, limit_key=str(key)) for key in range(150)]
    enqueue_many("jobs", drafts)
    Message.objects.complete_many(Message.objects.claim("jobs", limit=150))
    enqueue_many("jobs", drafts)
    clock.advance(100)
    backlog(1, limit_key="free")

    stats = Queue.objects.stats_of("jobs")

    assert (stats.held_by_keys, stats.due_since_ms) == (150, timing.now_ms())


def test_ordinary_queue_reads_no_keys(queue):
    backlog(2, group_id="a")

    with CaptureQueriesContext(connection) as queries:
        Queue.objects.stats()
        assert busiest() == []

    assert len(queries) == 2
    with pytest.raises(QueueNotFound):
        Queue.objects.busiest_keys("unknown")


def test_backlog_of_a_key_at_its_limit_is_not_late(make_queue, clock):
    make_queue("jobs", max_in_flight_per_key=1, lock_duration=600)
    backlog(3, limit_key="a")
    running = claim_one("jobs")
    clock.advance(100)
    assert condition() == (2, [])

    running.complete()  # and no claim follows, so the key has admitted nothing
    assert condition() == (0, [])
    clock.advance(61)
    assert condition() == (0, ["late"])

    claim_one("jobs")
    assert condition() == (1, [])

    clock.advance(600)  # the lease has expired
    assert condition() == (0, ["late"])


@pytest.mark.parametrize("options", [{"limit_key": "b"}, {"group_id": "b"}, {}], ids=str)
def test_throttled_backlog_does_not_hide_a_late_message(make_queue, clock, options):
    make_queue("jobs", max_in_flight_per_key=1, lock_duration=600)
    backlog(3, limit_key="a")
    claim_one("jobs")
    clock.advance(100)
    backlog(1, **options)
    clock.advance(61)

    assert condition() == (2, ["late"])
    assert Queue.objects.stats_of("jobs").due_since_ms == timing.now_ms() - 61_000


def test_message_older_than_the_option_can_be_late(queue, clock):
    backlog(1)
    Queue.objects.configure("jobs", max_in_flight_per_key=1)
    clock.advance(61)

    assert condition() == (0, ["late"])


def test_backlog_of_a_key_without_tokens_is_late_from_its_next_token(make_queue, clock):
    make_queue("jobs", rate_per_key="1/h")
    backlog(3, limit_key="a")
    claim_one("jobs").complete()
    clock.advance(100)
    assert condition() == (2, [])

    assert claim_ids("jobs") == []  # schedules the next message for the token
    clock.advance(3_500)
    assert condition() == (1, [])

    activate()
    assert condition()[1] == []

    clock.advance(61)
    assert condition()[1] == ["late"]

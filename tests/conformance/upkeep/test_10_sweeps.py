"""10.3 Sweeps are bounded, and a message that a sweep cannot move does not stop it."""

import sqlite3
from contextlib import closing
from random import Random

import pytest
from django.db import connection

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.upkeep import retention, sweeps
from django_mqlite.queue.upkeep.dead_letter_limits import Retention
from django_mqlite.store.base.rules import BATCH_BYTES
from django_mqlite.types import Completion
from django_mqlite.utils.engines import engine_of
from django_mqlite.worker.upkeep import reaper
from django_mqlite.worker.upkeep.reaper import MAX_POLL_INTERVAL, Reaper
from django_mqlite.worker.upkeep.registry import release_all
from tests.support.operations import (
    claim_ids,
    dead_letter,
    delete_row,
    enqueue_and_claim,
    poll_until_idle,
    state_of,
)

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("10.3")]

WITHOUT_ITS_QUEUE = pytest.mark.sqlite_only(
    "PostgreSQL always enforces the foreign key to the queue"
)

COPIES_BODIES = pytest.mark.sqlite_only("an update on PostgreSQL does not copy a large body")

REFERENCE = """
    CREATE TABLE referring (
        message integer NOT NULL REFERENCES mqlite_messages (id) DEFERRABLE INITIALLY DEFERRED)
"""


@pytest.fixture
def refer_to(db):
    """Insert a row that refers to a message, as a ForeignKey of a model does."""
    with connection.cursor() as cursor:
        cursor.execute(REFERENCE)

        def refer_to(message):
            cursor.execute("INSERT INTO referring VALUES (%s)", [message.pk])

        yield refer_to
        cursor.execute("DROP TABLE referring")


def completed(make_queue, clock, body=b""):
    make_queue("jobs", retain_completed=60)
    messages = enqueue_many("jobs", [body] * 5)
    Message.objects.complete_many(Message.objects.claim("jobs", limit=5))
    clock.advance(60)
    return messages


def prune_dead_letters(using, *, limit):
    return retention.prune_dead_letters(using, limit=limit, retention=Retention())


def dead(make_queue, clock, body=b""):
    make_queue("jobs", failed_max_age=60)
    messages = enqueue_many("jobs", [body] * 5)
    for message in Message.objects.claim("jobs", limit=5):
        message.reject("Broken")
    clock.advance(60)
    return messages


def expired(make_queue, clock, body=b""):
    make_queue("jobs", default_ttl=60, fail_on_expire=False)
    messages = enqueue_many("jobs", [body] * 5)
    clock.advance(60)
    return messages


def locked(make_queue, clock, body=b""):
    make_queue("jobs")
    enqueue_many("jobs", [body] * 5)
    assert len(claim_ids("jobs")) == 5
    clock.advance(30)


def scheduled(make_queue, clock, body=b""):
    make_queue("jobs")
    enqueue_many("jobs", [body] * 5, delay=60)
    clock.advance(60)


@pytest.mark.parametrize(
    ("make", "sweep"),
    [
        (locked, sweeps.release_expired_leases),
        (scheduled, sweeps.activate_due),
        (expired, sweeps.expire),
        (completed, retention.prune_completed),
        (dead, prune_dead_letters),
    ],
    ids=lambda function: function.__name__,
)
def test_sweep_is_bounded(clock, make_queue, make, sweep):
    make(make_queue, clock)

    assert [sweep("default", limit=2) for _ in range(4)] == [2, 2, 1, 0]


@pytest.mark.parametrize("reap", [reaper.run_all, poll_until_idle])
@pytest.mark.parametrize(
    ("make", "sweep"),
    [
        pytest.param(locked, sweeps.release_expired_leases, marks=COPIES_BODIES),
        pytest.param(scheduled, sweeps.activate_due, marks=COPIES_BODIES),
        (expired, sweeps.expire),
        (completed, retention.prune_completed),
    ],
    ids=lambda function: function.__name__,
)
@pytest.mark.parametrize(("size", "batch"), [(BATCH_BYTES // 2, 2), (BATCH_BYTES + 1, 1)])
def test_large_messages_are_swept_in_small_batches(
    clock, make_queue, make, sweep, reap, size, batch
):
    make(make_queue, clock, Random(0).randbytes(size))

    assert sweep("default", limit=100) == batch
    reap("default")

    assert sweep("default", limit=100) == 0


def test_large_results_are_pruned_in_small_batches(clock, queue):
    for _ in range(3):
        done = Completion(result=f'"{Random(0).randbytes(BATCH_BYTES // 4).hex()}"', retain_ms=1)
        settle_message("default", enqueue_and_claim(queue), done)
    clock.advance(1)

    assert [retention.prune_completed("default", limit=100) for _ in range(2)] == [2, 1]


@COPIES_BODIES
def test_large_messages_of_a_dead_worker_are_released_in_small_batches(queue):
    enqueue_many("jobs", [bytes(BATCH_BYTES)] * 4)
    Message.objects.claim("jobs", limit=4, worker="dead")

    assert sweeps.release_worker("default", "dead", reason="killed", limit=100) == 1
    assert release_all("default", "dead", "killed") == 3


@pytest.mark.parametrize("make", [completed, expired])
def test_large_referenced_message_does_not_end_the_sweep(clock, make_queue, refer_to, make):
    first, *_ = make(make_queue, clock, Random(0).randbytes(BATCH_BYTES))
    refer_to(first)

    reaper.run_all("default")

    assert [m.pk for m in Message.objects.all()] == [first.pk]


@pytest.mark.parametrize("reap", [reaper.run_all, poll_until_idle])
def test_referenced_dead_letters_do_not_starve_another_queue(clock, make_queue, refer_to, reap):
    make_queue("archive", failed_max_count=1)
    for _ in range(3):
        refer_to(dead_letter("archive", bytes(BATCH_BYTES)))
    dead(make_queue, clock)

    reap("default")

    assert [letter.queue for letter in DeadLetter.objects.all()] == ["archive"] * 3


def test_reaper_pauses_although_referenced_messages_are_due_again(clock, make_queue, refer_to):
    make_queue("jobs", retain_completed=0.001)
    for _ in range(2):
        message = enqueue_and_claim("jobs", Random(0).randbytes(BATCH_BYTES))
        message.complete()
        refer_to(message)
    poller = Reaper("default")

    delays = []
    for _ in range(2):
        clock.advance(1)
        delays.append(poller.poll())

    assert delays == [reaper.BATCH_PAUSE, MAX_POLL_INTERVAL * engine_of(connection).query_cost]


def test_sweep_has_no_leftovers_after_the_clock_was_set_back(clock, make_queue):
    completed(make_queue, clock)
    started = clock.now_ms()
    assert sweeps.has_leftovers("default", due_at=started)

    clock.ms -= 1

    assert not sweeps.has_leftovers("default", due_at=started)


def test_run_all_ends_although_more_messages_become_due(clock, make_queue, monkeypatch):
    make_queue("jobs")
    enqueue_many("jobs", [Draft(None, delay=seconds) for seconds in range(1, 6)])
    clock.advance(1)
    sweeps = {**reaper.core_sweeps(), "time passes": lambda using, limit: clock.advance(1) or 0}
    monkeypatch.setattr(reaper, "core_sweeps", lambda keep: sweeps)

    assert reaper.run_all("default")["schedules activated"] == 1


@pytest.mark.parametrize("make", [completed, dead, expired])
def test_referenced_message_is_kept_and_the_others_are_deleted(clock, make_queue, refer_to, make):
    messages = make(make_queue, clock)
    refer_to(messages[2])

    reaper.run_all("default")

    assert [m.pk for m in Message.objects.all()] == [messages[2].pk]


@pytest.mark.parametrize("make", [completed, dead, expired])
def test_batch_of_referenced_messages_does_not_stop_the_sweep(
    clock, make_queue, refer_to, make, monkeypatch
):
    monkeypatch.setattr(reaper, "BATCH", 2)
    messages = make(make_queue, clock)
    for message in messages[:2]:
        refer_to(message)

    for _ in range(5):
        reaper.run_all("default")

    assert [m.pk for m in Message.objects.order_by("pk")] == [
        message.pk for message in messages[:2]
    ]


def test_reaper_waits_although_a_referenced_message_is_kept(clock, make_queue, refer_to):
    messages = expired(make_queue, clock)
    refer_to(messages[2])
    reaper = Reaper("default")

    delays = [reaper.poll() for _ in range(5)]

    assert min(delays[-2:]) > 0


@WITHOUT_ITS_QUEUE
def test_message_of_a_missing_queue_stops_no_sweep(clock, make_queue):
    """A program that does not enforce foreign keys deleted it, as the SQLite shell does."""
    for name in ("lost", "jobs"):
        make_queue(name, default_ttl=100)
        enqueue_many(name, [Draft(1, delay=10), Draft(2, group_id="g"), Draft(3, group_id="g")])
        assert len(claim_ids(name)) == 1
    with closing(sqlite3.connect(connection.settings_dict["NAME"])) as shell:
        shell.execute("DELETE FROM mqlite_queues WHERE name = 'lost'")
        shell.commit()

    clock.advance(30)
    assert sweeps.release_expired_leases("default", limit=100) == 1
    assert sweeps.activate_due("default", limit=100) == 1
    clock.advance(80)
    assert sweeps.expire("default", limit=100) == 3

    assert DeadLetter.objects.count() == 3
    assert {m.queue for m in DeadLetter.objects.all()} == {"jobs"}
    for message in Message.objects.filter(queue="lost"):
        delete_row(message)


OVERDUE = {
    "expired": ({"ttl": 1}, "active"),
    "expired and deferred": ({"ttl": 1}, "deferred"),
    "expired and scheduled": ({"ttl": 1, "delay": 1}, "scheduled"),
    "due": ({"delay": 1}, "scheduled"),
    "lease over": ({}, "locked"),
}


@WITHOUT_ITS_QUEUE
@pytest.mark.parametrize("case", OVERDUE)
def test_reaper_waits_although_the_queue_of_a_message_is_missing(clock, make_queue, case):
    options, state = OVERDUE[case]
    make_queue("lost", lock_duration=1)
    message = enqueue("lost", None, **options)
    if state in ("deferred", "locked"):
        (claimed,) = Message.objects.claim("lost")
        if state == "deferred":
            claimed.defer()
    assert state_of(message) == state
    with closing(sqlite3.connect(connection.settings_dict["NAME"])) as shell:
        shell.execute("DELETE FROM mqlite_queues WHERE name = 'lost'")
        shell.commit()
    clock.advance(60)
    reaper = Reaper("default")

    delays = [reaper.poll() for _ in range(3)]

    assert delays == [MAX_POLL_INTERVAL] * 3
    assert state_of(message) == state
    delete_row(message)


@pytest.mark.parametrize("mode", ["group_fifo", "strict_fifo"])
def test_whole_groups_are_expired_and_redriven_in_order(clock, make_queue, mode):
    """Two heads in an ordering group, even within a statement, would violate the unique index."""
    make_queue("jobs", ordering_mode=mode, default_ttl=60)
    messages = enqueue_many("jobs", [Draft(n, group_id=f"g{n % 3}") for n in range(30)])
    clock.advance(60)

    assert sweeps.expire("default", limit=7) == 7
    assert sweeps.expire("default", limit=100) == 23
    assert {state_of(message) for message in messages} == {"dead_lettered"}

    assert DeadLetter.objects.redrive([m.pk for m in reversed(messages)]) == 30
    handled = []
    while batch := Message.objects.claim("jobs", limit=100):
        handled += [message.data for message in batch]
        Message.objects.complete_many(batch)
    assert sorted(handled) == list(range(30))
    assert [[n for n in handled if n % 3 == group] for group in range(3)] == [
        list(range(group, 30, 3)) for group in range(3)
    ]

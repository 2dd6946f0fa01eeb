"""2.5 The cost of an operation does not depend on the other messages in the table.

The unit is a step of SQLite's virtual machine, which is the same on every machine.
"""

from functools import partial

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.upkeep.dead_letter_limits import Retention
from django_mqlite.queue.upkeep.next_events import next_event_in
from django_mqlite.queue.upkeep.retention import prune_completed, prune_dead_letters, prune_records
from django_mqlite.queue.upkeep.sweeps import (
    activate_due,
    expire,
    release_expired_leases,
)
from django_mqlite.types import Completion
from tests.support.operations import claim_one, enqueue_and_claim

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.rule("2.5"),
    pytest.mark.sqlite_only("counts steps of SQLite; see tests/store/postgresql/test_cost.py"),
]

FEW, MANY = 250, 5_000
YEAR_MS = 366 * 24 * 3_600_000

# %(count)s rows of each state in two queues, and a group with as many blocked messages in each.
FILL = """
    INSERT INTO mqlite_messages (
        queue, state, line, blocked, visible_at, enqueued_at, expires_at,
        locked_until, lock_token, locked_by, group_id, finished_at, kept_until, body)
    WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < %(count)s),
         kind(state, line) AS (VALUES ('locked', NULL), ('deferred', NULL), ('scheduled', NULL),
                                      ('completed', NULL), ('dead_lettered', NULL), ('active', 'g'))
    SELECT queues.name, state, line, line IS NOT NULL,
           %(later)s, %(now)s,
           CASE WHEN state IN ('deferred', 'scheduled') THEN %(later)s ELSE 0 END,
           CASE state WHEN 'locked' THEN %(later)s ELSE 0 END,
           CASE state WHEN 'locked' THEN hex(randomblob(16)) END,
           CASE state WHEN 'locked' THEN 'worker' END, line,
           CASE WHEN state IN ('completed', 'dead_lettered') THEN %(now)s ELSE 0 END,
           CASE state WHEN 'completed' THEN %(later)s ELSE 0 END, x''
      FROM mqlite_queues AS queues CROSS JOIN kind CROSS JOIN n
"""


def fill(clock, count):
    with connection.cursor() as cursor:
        now = clock.now_ms()
        cursor.execute(FILL, {"count": count, "now": now, "later": now + YEAR_MS})


def steps_of(act):
    """Count the steps that SQLite's virtual machine takes."""
    steps = 0

    def count():
        nonlocal steps
        steps += 1
        return 0

    connection.connection.set_progress_handler(count, 1)
    try:
        act()
    finally:
        connection.connection.set_progress_handler(None, 1)
    return steps


def claim(clock):
    for _ in range(10):
        enqueue("jobs", None)
    return lambda: Message.objects.claim("jobs", limit=10)


def claim_and_delete(clock):
    enqueue("jobs", None)
    return lambda: Message.objects.claim_and_delete("jobs")


def claim_of_nothing(clock):
    return lambda: Message.objects.claim("jobs", limit=10)


def claimable_queues(clock):
    return partial(claimable, "default")


def enqueue_one(clock):
    return lambda: enqueue("jobs", None)


def enqueue_behind_others(clock):
    return lambda: enqueue("jobs", None, group_id="g")


def complete(clock):
    return enqueue_and_claim("jobs").complete


def complete_with_a_result(clock):
    message = enqueue_and_claim("jobs")
    done = Completion(result="null", retain_ms=YEAR_MS)
    return lambda: settle_message("default", message, done)


def prune(clock):
    message = enqueue_and_claim("jobs")
    settle_message("default", message, Completion(result="null", retain_ms=1))
    clock.advance(1)
    return lambda: prune_completed("default", limit=100)


def complete_a_head(clock):
    enqueue("jobs", None, group_id="own")
    enqueue("jobs", None, group_id="own")
    return claim_one("jobs").complete


def abandon(clock):
    message = enqueue_and_claim("jobs")
    return lambda: message.abandon(delay=60, error="x")


def reject(clock):
    message = enqueue_and_claim("jobs")
    return lambda: message.reject("R")


def renew(clock):
    return enqueue_and_claim("jobs").renew


def release(clock):
    enqueue_and_claim("jobs")
    clock.advance(30)
    return lambda: release_expired_leases("default", limit=100)


def activate(clock):
    enqueue("jobs", None, delay=1)
    clock.advance(1)
    return lambda: activate_due("default", limit=100)


def expire_one(clock):
    enqueue("jobs", None, ttl=1)
    clock.advance(1)
    return lambda: expire("default", limit=100)


def bounded(option, value):
    """Return the preparation of the first two sweeps of dead letters with this bound."""

    def prepare(clock):
        Queue.objects.create_queue("jobs", **{option: value})
        clock.advance(1)
        sweep = partial(prune_dead_letters, "default", limit=10, retention=Retention())
        return lambda: (sweep(), sweep())

    prepare.__name__ = f"{option}={value}"
    return prepare


def prune_receipts(clock):
    clock.advance(3_600)
    return lambda: prune_records("default", limit=5)


def next_event(clock):
    return lambda: next_event_in("default")


OPERATIONS = [
    claim,
    claim_and_delete,
    claim_of_nothing,
    claimable_queues,
    enqueue_one,
    enqueue_behind_others,
    complete,
    complete_with_a_result,
    prune,
    complete_a_head,
    abandon,
    reject,
    renew,
    release,
    activate,
    expire_one,
    next_event,
    *(
        bounded(option, value)
        for option in ("failed_max_age", "failed_max_count", "failed_max_bytes")
        for value in (1, 10**9)
    ),
    prune_receipts,
]


def costs(clock):
    steps = {}
    for prepare in OPERATIONS:
        steps[prepare.__name__] = steps_of(prepare(clock))
        Message.objects.filter(body__gt=b"", state="active").delete()
    return steps


def test_operation_costs_the_same_among_twenty_times_as_many_messages(
    clock, make_queue, monkeypatch
):
    monkeypatch.setattr("django_mqlite.queue.upkeep.dead_letter_limits.STEP", 50)
    for name in ("jobs", "more-jobs"):
        make_queue(name)
    fill(clock, FEW)
    for head in ("jobs", "more-jobs"):
        assert claim_one(head, lock_duration=86_400).group_id == "g"  # it blocks its ordering group
    among_few = costs(clock)

    fill(clock, MANY - FEW)
    among_many = costs(clock)

    more = {
        name: (among_few[name], steps)
        for name, steps in among_many.items()
        if steps > 2 * among_few[name]
    }
    assert more == {}
    assert min(among_few.values()) > 10  # the counter works


@pytest.mark.parametrize("operation", ["claim", "claim_and_delete"])
@pytest.mark.parametrize("options", [{}, {"max_in_flight": 5}, {"rate": "5/s"}], ids=str)
def test_claim_from_a_paused_or_limited_queue_does_not_read_its_backlog(
    make_queue, operation, options
):
    steps = []
    for name, backlog in (("short", FEW), ("long", MANY)):
        queue = make_queue(name, **options)
        enqueue_many(name, [b""] * backlog)
        if not options:
            queue.pause()
        steps.append(steps_of(partial(getattr(Message.objects, operation), name)))

    assert steps[1] < 2 * steps[0]


def test_steps_of_a_table_scan_grow_with_the_table(clock, queue):
    def walk():
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM mqlite_messages WHERE reply_to = 'x'")

    fill(clock, 100)
    among_few = steps_of(walk)
    fill(clock, 1_900)

    assert steps_of(walk) > 2 * among_few


@pytest.mark.parametrize("option", ["failed_max_age", "failed_max_count", "failed_max_bytes"])
def test_retention_keeps_its_index_after_many_deaths_at_once(
    clock, make_queue, monkeypatch, option
):
    monkeypatch.setattr("django_mqlite.queue.upkeep.dead_letter_limits.STEP", 10)
    make_queue("jobs", **{option: 1})
    enqueue_many("jobs", range(MANY))
    with connection.cursor() as cursor:
        cursor.execute("UPDATE mqlite_messages SET state = 'dead_lettered', finished_at = 1")
        cursor.execute("ANALYZE")

    assert steps_of(lambda: prune_dead_letters("default", limit=1, retention=Retention())) < MANY

"""The rows that the operations read do not depend on the backlog, whatever the planner knows."""

from functools import partial

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.upkeep.dead_letter_limits import STEP, Retention
from django_mqlite.queue.upkeep.next_events import next_event_in
from django_mqlite.queue.upkeep.retention import prune_dead_letters
from django_mqlite.transactions import group_commit
from django_mqlite.worker.upkeep.reaper import run_all
from tests.support.engines import execute
from tests.support.subsets import variations

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
    pytest.mark.rule("2.5"),
]

BACKLOG = 5_000

ROWS_READ = """
    SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
     WHERE relname LIKE 'mqlite_messages%'
"""

PROBE_FOR_HEADS = """
    SELECT id FROM mqlite_messages AS m
     WHERE queue = 'jobs' AND state = 'active'
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages WHERE group_id = m.group_id AND id < m.id)
     ORDER BY id LIMIT 1
"""


def rows_read(operation) -> int:
    with group_commit("default"):
        ((before,),) = execute(connection, ROWS_READ)
        operation()
        return execute(connection, ROWS_READ)[0][0] - before


def handle_eight():
    assert claimable("default") == {"jobs"}
    claimed = Message.objects.claim("jobs", limit=8)
    Message.objects.renew_many(claimed)
    assert Message.objects.complete_many(claimed) == [True] * 8
    next_event_in("default")
    run_all("default")


@pytest.mark.parametrize("analyzed", ["never", "without a backlog", "with the backlog"])
def test_deliveries_do_not_read_the_backlog(queue, make_queue, analyzed):
    make_queue("idle")
    enqueue_many("idle", range(500), delay=60)
    if analyzed == "without a backlog":
        execute(connection, "ANALYZE")
    enqueue_many("jobs", range(BACKLOG))
    if analyzed == "with the backlog":
        execute(connection, "ANALYZE")

    assert rows_read(handle_eight) < 300


def test_claim_does_not_probe_blocked_messages_for_a_head(queue):
    enqueue("jobs", None, group_id="stuck", delay=60)
    enqueue_many("jobs", range(BACKLOG), group_id="stuck")
    enqueue_many("jobs", range(8))
    execute(connection, "ANALYZE")

    assert rows_read(lambda: execute(connection, PROBE_FOR_HEADS)) > BACKLOG
    assert rows_read(handle_eight) < 300


@variations(
    analyzed=["without dead letters", "never", "with them"],
    option=["failed_max_bytes", "failed_max_count"],
    bound=[1, 10**9],
)
def test_retention_reads_one_step_of_the_dead_letters(make_queue, analyzed, option, bound):
    for name, count in (("empty", 0), ("jobs", BACKLOG), ("mails", BACKLOG)):
        make_queue(name, **{option: bound})
        enqueue_many(name, range(count))
    if analyzed == "without dead letters":
        execute(connection, "ANALYZE")
    execute(connection, "UPDATE mqlite_messages SET state = 'dead_lettered', finished_at = id")
    if analyzed == "with them":
        execute(connection, "ANALYZE")
    sweep = partial(prune_dead_letters, "default", limit=10, retention=Retention())

    assert max(rows_read(sweep) for _ in range(3)) < 2 * STEP

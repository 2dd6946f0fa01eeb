"""A large purge lets other processes write."""

import json
import time
from itertools import count
from types import SimpleNamespace

import pytest

from django_mqlite import signals
from django_mqlite.models import DeadLetter
from django_mqlite.transactions import sqlite
from tests.support.files import running
from tests.support.transactions import another_connection
from tests.support.workers import ALIAS

DEAD = 200_000
FILL = """
    INSERT INTO mqlite_messages (queue, state, enqueued_at, finished_at, dead_letter_reason, body)
    WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {count})
    SELECT 'jobs', 'dead_lettered', 1, n, 'Broken', x'00' FROM n
"""


@pytest.fixture
def batches():
    """The number of rows that each transaction of a purge deletes."""
    counts = []

    def receive(count, **_facts):
        counts.append(count)

    signals.messages_purged.connect(receive)
    yield counts
    signals.messages_purged.disconnect(receive)


@pytest.mark.rule("7.3")
@pytest.mark.django_db(transaction=True)
def test_purge_of_a_large_queue_lets_another_process_write(queue, batches, monkeypatch):
    """The purge pauses between its batches, and a writer that does not wait gets the lock then."""
    left = []

    def write(seconds):
        assert seconds > 0
        other.execute("UPDATE mqlite_queues SET updated_at = updated_at + 1")
        left.append(other.execute("SELECT count(*) FROM mqlite_messages").fetchone()[0])

    monkeypatch.setattr(sqlite, "time", SimpleNamespace(monotonic=count().__next__, sleep=write))
    with another_connection() as other:
        other.execute(FILL.format(count=3_500))

        purged = DeadLetter.objects.filter(queue="jobs").delete()[0]

    assert (purged, batches) == (3_500, [1_000, 1_000, 1_000, 500])
    assert left[:3] == [2_500, 1_500, 500]


@pytest.mark.exhaustive
@pytest.mark.rule("7.3")
def test_pauses_of_a_purge_are_long_enough_for_a_real_writer(database, batches):
    with database.other_program() as other:
        other.execute(FILL.format(count=DEAD))
    with running("tests.concurrency.writer", database.path, "nobody") as writer:
        assert writer.stdout.readline() == "ready\n", writer.stderr.read()
        begun = time.time()
        purged = DeadLetter.objects.using(ALIAS).filter(queue="jobs").delete()[0]
        ended = time.time()
        output, errors = writer.communicate("stop\n", timeout=60)
    assert (writer.returncode, errors) == (0, "")
    result = json.loads(output)

    assert purged == DEAD
    assert (len(batches), max(batches)) == (DEAD // 1_000, 1_000)
    assert result["errors"] == []
    stored = database.scalar("SELECT count(*) FROM mqlite_messages WHERE queue = 'nobody'")
    assert stored == len(result["writes"]) + 1
    meanwhile = [begin for begin, end in result["writes"] if begun < begin and end < ended]
    assert len(meanwhile) > 20

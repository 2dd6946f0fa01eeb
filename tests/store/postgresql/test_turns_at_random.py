"""Threads use one queue with keys in every way at once, and roll some transactions back."""

import random
from contextlib import suppress

import pytest
from django.db import connection, transaction

from django_mqlite import LockLost, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.limits.turns import admit_dirty_keys
from django_mqlite.queue.support import decorator
from tests.support.engines import Running, execute
from tests.support.operations import activate

pytestmark = [
    pytest.mark.postgresql_only("interleaves many transactions"),
    pytest.mark.exhaustive,
    pytest.mark.rule("27.3"),
]

messages = Message.objects

THREADS, STEPS = 6, 200

# One statement, so it sees one moment. Each key's limit is at least 1.
STUCK_KEYS = """
    SELECT key
      FROM (SELECT coalesce('key:' || limit_key, 'group:' || line, '') AS key, state, turn
              FROM mqlite_messages WHERE state IN ('active', 'locked') AND NOT blocked) AS m
     GROUP BY key
    HAVING bool_and(state = 'active' AND turn = 0)
       AND key NOT IN (SELECT data_sha256 FROM mqlite_dedup)
"""


class Client:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.name = str(seed)
        self.last_body = None

    def run(self):
        actions = [self.send, self.debounce, *[self.work] * 3, self.discard, self.operate]
        for step in range(STEPS):
            self.chance.choice(actions)(step)

    def maybe_commit(self, operation):
        with transaction.atomic():
            operation()
            execute(connection, "SELECT pg_sleep(%s)", [self.chance.random() / 200])
            is_rolled_back = self.chance.random() < 0.3
            transaction.set_rollback(is_rolled_back)
        return not is_rolled_back

    def key(self):
        return {self.chance.choice(["limit_key", "group_id"]): self.chance.choice("ab")}

    def send(self, step):
        count, key = self.chance.randint(1, 2), self.key()
        self.maybe_commit(lambda: enqueue_many("jobs", [None] * count, **key))

    def debounce(self, step):
        body = [self.name, step]
        options = {"unique_key": self.name, "debounce": 0.02, **self.key()}
        if self.maybe_commit(lambda: enqueue("jobs", body, **options)):
            self.last_body = body

    def work(self, step):
        activate()
        for message in messages.claim("jobs", limit=2):
            with suppress(LockLost):
                if not self.maybe_commit(message.complete):
                    message.abandon(delay=0)

    def discard(self, step):
        unfinished = messages.filter(state__in=["active", "locked"], debounce_until=None)
        for id in unfinished.order_by("pk").values_list("pk", flat=True)[:1]:
            self.maybe_commit(lambda id=id: messages.discard(id))

    def operate(self, step):
        admit_dirty_keys("default", limit=2)
        limit, fair = self.chance.randint(1, 3), self.chance.random() < 0.5
        Queue.objects.configure("jobs", max_in_flight_per_key=limit, fair=fair)


@pytest.mark.parametrize("seed", range(3))
def test_no_deadlock_no_stuck_key_and_no_lost_body(transactional_db, monkeypatch, seed):
    monkeypatch.setattr(decorator, "MAX_PAUSE", None)  # a retry after a deadlock fails
    Queue.objects.create_queue(
        "jobs",
        max_in_flight_per_key=1,
        retain_completed=3_600,
        lock_duration=3_600,
        max_attempts=1_000,
    )
    clients = [Client(seed * THREADS + number) for number in range(THREADS)]
    stuck = []

    threads = [Running(client.run) for client in clients]
    while any(thread.is_alive() for thread in threads):
        stuck += execute(connection, STUCK_KEYS)
        threads[0].join(0.005)

    assert [thread.end() for thread in threads] == [None] * THREADS
    assert stuck == []
    for id in messages.filter(state="scheduled").values_list("pk", flat=True):
        messages.run_now(id)
    while claimed := messages.claim("jobs", limit=100):
        messages.complete_many(claimed)
    assert not messages.filter(finished_at=None).exists()
    bodies = [message.data for message in messages.filter(state="completed")]
    assert [client.last_body in bodies for client in clients] == [True] * THREADS

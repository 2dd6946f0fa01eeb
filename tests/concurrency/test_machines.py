"""Workers on two machines, which know of each other only through PostgreSQL."""

import random
from collections import defaultdict
from itertools import pairwise
from threading import Event, Semaphore

import pytest
from django.db import transaction

from django_mqlite.models import Message
from django_mqlite.monitoring.health import health
from django_mqlite.queue.workers import live_workers
from tests.support.engines import Running
from tests.support.machines import CLOCK_ERROR, MACHINE
from tests.support.subsets import short_and_long
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.postgresql_only("SQLite serves one machine"), pytest.mark.rule("25.1")]

CLOCK_ERRORS = {"ahead": 3_600, "behind": -3_600}
PROCESSES = 8
LONG = 120
"""Seconds to wait while eight workers and their server share the processors."""

GROUPS = [None, *"abcdefghijkl"]

# Records each beginning and end of a lease in the transaction that causes it, also of a worker that
# is killed a moment later.
RECORD_LEASES = """
    CREATE TABLE leases (place serial, id bigint, line text, is_claim bool, was_live bool);
    CREATE FUNCTION record_lease() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        IF NEW.lock_token IS DISTINCT FROM OLD.lock_token THEN
            INSERT INTO leases (id, line, is_claim, was_live)
            VALUES (OLD.id, OLD.line, NEW.lock_token IS NOT NULL,
                    OLD.locked_until > mqlite_now()
                    AND NEW.error_class IN ('LeaseExpired', 'WorkerDied'));
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER record_lease AFTER UPDATE OR DELETE ON mqlite_messages
    FOR EACH ROW EXECUTE FUNCTION record_lease()
"""


def start_on(database, machine, *arguments):
    variables = {MACHINE: machine, CLOCK_ERROR: str(CLOCK_ERRORS[machine])}
    return database.start(*arguments, launcher="machine", **variables)


def send(database, seed: int, accepted: list[int], quota: Semaphore, stop: Event) -> None:
    """Enqueue in transactions of which some roll back; some messages fail once.

    Each enqueue needs a unit of `quota`, so that a slow machine does not get more work.
    """
    chance = random.Random(seed)
    while not stop.is_set():
        if not quota.acquire(timeout=0.1):
            continue
        steps = {"raise": "once", "deliveries": 1} if chance.random() < 0.1 else {}
        with database.transaction():
            message = database.enqueue("atomic", steps, group_id=chance.choice(GROUPS))
            is_undone = chance.random() < 0.1
            transaction.set_rollback(is_undone, ALIAS)
        if not is_undone:
            accepted.append(message.pk)


def are_ready(workers) -> bool:
    return all(" serves " in worker.output for worker in workers)


def kill_and_replace(database, workers, start, kills, quota) -> None:
    chance = random.Random(kills)
    for _ in range(kills):
        goal = len(database.handled()) + 20
        quota.release(50)
        wait_until(
            lambda goal=goal: len(database.handled()) >= goal, "more deliveries", seconds=LONG
        )
        index = chance.randrange(PROCESSES)
        workers[index].kill()
        workers[index] = start(index)
        wait_until(lambda: are_ready(workers), "the replacement", seconds=LONG)

    def have_both_machines_delivered():
        quota.release()
        return machines_of(database) == set(CLOCK_ERRORS)

    wait_until(have_both_machines_delivered, "both machines to deliver")


def machines_of(database) -> set[str]:
    return {worker.partition(":")[0] for *_, worker in database.effects()}


@pytest.mark.parametrize("kills", short_and_long(3, 25))
@pytest.mark.new_interpreter
def test_eight_killed_workers_on_two_machines_keep_the_contract(database, kills):
    def start(index):
        return start_on(database, list(CLOCK_ERRORS)[index % 2], "--queues=atomic", "--threads=2")

    database.queue("atomic", lock_duration=2, backoff_base=0, max_attempts=1_000)
    database.rows(RECORD_LEASES)
    workers = [start(index) for index in range(PROCESSES)]
    wait_until(lambda: are_ready(workers), "the workers", seconds=LONG)
    accepted: list[int] = []
    quota, stop = Semaphore(0), Event()

    senders = [Running(send, database, seed, accepted, quota, stop) for seed in range(3)]
    try:
        kill_and_replace(database, workers, start, kills, quota)
    finally:
        stop.set()
    assert [sender.end() for sender in senders] == [None] * 3
    database.wait_empty(seconds=LONG)

    assert sorted(database.handled()) == sorted(accepted)
    assert machines_of(database) == set(CLOCK_ERRORS)
    assert not any("had no head" in worker.output for worker in database.workers)
    assert database.rows("SELECT id FROM leases WHERE was_live") == []
    lines = defaultdict(list)
    for id, line, is_claim in database.rows("SELECT id, line, is_claim FROM leases ORDER BY place"):
        lines[line or id].append((id, is_claim))
    assert sum(len(events) > 2 for events in lines.values()) > 3
    for events in lines.values():
        assert [is_claim for _, is_claim in events] == [True, False] * (len(events) // 2)
        assert all(earlier <= later for (earlier, _), (later, _) in pairwise(events))


@pytest.mark.parametrize("machine", CLOCK_ERRORS)
def test_worker_with_a_wrong_clock_follows_the_server(database, machine):
    database.queue("jobs", lock_duration=600)
    steps = {"started": database.file("started"), "age": 300, "wait_for": database.file("go-on")}
    message = database.enqueue("jobs", steps, delay=0.1, ttl=600)

    start_on(database, machine)
    database.wait_started()

    def lease_seconds():
        row = database.row(message)
        return (row["locked_until"] - row["locked_at"]).total_seconds()

    wait_until(lambda: lease_seconds() > 600, "a renewal")
    assert lease_seconds() < 1_200
    database.go_on()
    database.wait_empty()

    assert database.deliveries() == [1]


def test_operator_sees_the_workers_of_all_machines(database):
    message = database.enqueue_waiting()

    for machine in CLOCK_ERRORS:
        start_on(database, machine)
    database.wait_started()
    database.wait_registered(2)

    assert {worker.host for worker in live_workers(ALIAS)} == set(CLOCK_ERRORS)
    assert health(ALIAS, max_age_ms=60_000).live_workers == 2
    explanation = Message.objects.db_manager(ALIAS).explain(message.pk)
    assert database.row(message)["locked_by"] in str(explanation)

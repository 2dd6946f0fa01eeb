"""Workers on two machines, which know of each other only through PostgreSQL."""

import random
import time
from collections import defaultdict
from itertools import pairwise
from threading import Event

import pytest
from django.db import transaction

from django_mqlite.models import Message
from django_mqlite.verbs.health import health
from django_mqlite.verbs.workers import live_workers
from tests.support.engines import Running
from tests.support.machines import CLOCK_ERROR, MACHINE
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.postgresql_only("SQLite serves one machine"), pytest.mark.rule("25.1")]

CLOCK_ERRORS = {"ahead": 3_600, "behind": -3_600}
PROCESSES = 8
SECONDS = 30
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


def send(database, accepted: list[int], stop: Event) -> None:
    """Enqueue in transactions of which some roll back; some messages fail once."""
    while not stop.wait(0.1):
        if database.left() > 30:
            continue
        steps = {"raise": "once", "deliveries": 1} if random.random() < 0.1 else {}
        with database.transaction():
            message = database.enqueue("atomic", steps, group_id=random.choice(GROUPS))
            is_undone = random.random() < 0.1
            transaction.set_rollback(is_undone, ALIAS)
        if not is_undone:
            accepted.append(message.pk)


def are_ready(workers) -> bool:
    return all(" serves " in worker.output for worker in workers)


def kill_and_replace(database, workers, start) -> None:
    ends_at = time.monotonic() + SECONDS
    while time.monotonic() < ends_at:
        goal = len(database.handled()) + 20
        wait_until(
            lambda goal=goal: len(database.handled()) >= goal, "more deliveries", seconds=LONG
        )
        place = random.randrange(PROCESSES)
        workers[place].kill()
        workers[place] = start(place)
        wait_until(lambda: are_ready(workers), "the replacement", seconds=LONG)


def test_eight_killed_workers_on_two_machines_keep_the_contract(database):
    def start(place):
        return start_on(database, list(CLOCK_ERRORS)[place % 2], "--queues=atomic", "--threads=2")

    database.queue("atomic", lock_duration=2, backoff_base=0, max_delivery_count=1_000)
    database.rows(RECORD_LEASES)
    workers = [start(place) for place in range(PROCESSES)]
    wait_until(lambda: are_ready(workers), "the workers", seconds=LONG)
    accepted: list[int] = []
    stop = Event()

    senders = [Running(send, database, accepted, stop) for _ in range(3)]
    try:
        kill_and_replace(database, workers, start)
    finally:
        stop.set()
    assert [sender.end() for sender in senders] == [None] * 3
    database.wait_empty(seconds=LONG)

    assert sorted(database.handled()) == sorted(accepted)
    assert {worker.partition(":")[0] for *_, worker in database.effects()} == set(CLOCK_ERRORS)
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
    database.queue("jobs", lock_duration=4)
    steps = {"started": database.file("started"), "wait_for": database.file("go-on")}
    message = database.enqueue("jobs", steps, delay=0.1, ttl=600)

    start_on(database, machine)
    database.wait_started()
    first_deadline = database.row(message)["locked_until"]
    wait_until(lambda: database.row(message)["locked_until"] != first_deadline, "a renewal")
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

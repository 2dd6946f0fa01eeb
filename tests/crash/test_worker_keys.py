"""Workers of queues with limits per key are killed at random, while messages arrive.

A trigger that knows nothing of turns records each lease with its time and the number of live leases
of its key.
"""

import random
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from django_mqlite.models import Message
from tests.concurrency.test_limits import IS_CLAIM, IS_GIVEN_BACK, LEASE, MACHINES, exceeds
from tests.support.files import running
from tests.support.subsets import short_and_long
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, IS_POSTGRESQL, database_in

# The processes run once, whatever the number of xdist workers.
pytestmark = [pytest.mark.new_interpreter, pytest.mark.xdist_group("keyed")]

KILLS = short_and_long(2, 20, "MQLITE_TEST_CRASH_ROUNDS")
WORKERS = 2
KEYS = ("a", "b")

# The rate must be used up, so its period lets a claim be 500 ms late, as on a busy machine.
LIMIT, COUNT, PERIOD_MS = 3, 2, 1_000
RATE = (COUNT, PERIOD_MS / 1_000)
QUEUES = {
    "leases": {"max_in_flight_per_key": LIMIT},
    "fair": {"max_in_flight_per_key": LIMIT, "fair": True},
    "rated": {"max_in_flight_per_key": LIMIT, "rate_per_key": RATE},
}

RECORD = """
    INSERT INTO claimed VALUES (NEW.id, NEW.queue, NEW.limit_key, NEW.locked_at,
        (SELECT count(*) FROM mqlite_messages
          WHERE queue = NEW.queue AND limit_key = NEW.limit_key
            AND state = 'locked' AND locked_until > NEW.locked_at));
"""
GIVE_BACK = "UPDATE claimed SET at = NULL WHERE message = NEW.id AND at = OLD.locked_at;"
TABLE = "CREATE TABLE claimed (message BIGINT, queue TEXT, key TEXT, at BIGINT, live INTEGER)"
SQLITE = [
    f"""CREATE TRIGGER record_claim AFTER UPDATE OF state ON mqlite_messages
        WHEN {IS_CLAIM} BEGIN {RECORD} END""",
    f"""CREATE TRIGGER record_return AFTER UPDATE OF state ON mqlite_messages
        WHEN {IS_GIVEN_BACK} BEGIN {GIVE_BACK} END""",
]
POSTGRESQL = [
    f"""CREATE FUNCTION record_claim() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN {RECORD} RETURN NULL; END $$""",
    f"""CREATE TRIGGER record_claim AFTER UPDATE OF state ON mqlite_messages
        FOR EACH ROW WHEN ({IS_CLAIM}) EXECUTE FUNCTION record_claim()""",
    f"""CREATE FUNCTION record_return() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN {GIVE_BACK} RETURN NULL; END $$""",
    f"""CREATE TRIGGER record_return AFTER UPDATE OF state ON mqlite_messages
        FOR EACH ROW WHEN ({IS_GIVEN_BACK}) EXECUTE FUNCTION record_return()""",
]


class Run(NamedTuple):
    most_leases: dict[tuple[str, str], int]
    rated_times: list[list[int]]
    stored: set[int]
    completed: set[int]


def prepare(database):
    for name, options in QUEUES.items():
        database.queue(
            name,
            lock_duration=LEASE,
            max_attempts=1_000_000,
            backoff_base=0,
            retain_completed=3_600,
            **options,
        )
    for statement in (TABLE, *(POSTGRESQL if IS_POSTGRESQL else SQLITE)):
        database.rows(statement)


def store_one_per_key(database):
    return {database.enqueue(queue, limit_key=key).pk for queue, key in product(QUEUES, KEYS)}


def most_leases(database):
    rows = database.rows("SELECT queue, key, max(live) FROM claimed GROUP BY queue, key")
    return {(queue, key): live for queue, key, live in rows}


def rated_times(database):
    sql = "SELECT at FROM claimed WHERE queue = 'rated' AND key = '{}' AND at > 0 ORDER BY at"
    return [[at for (at,) in database.rows(sql.format(key))] for key in KEYS]


def has_reached_the_limits(database):
    """Return whether each key has used all of its leases or tokens; slow workers need time."""
    most = most_leases(database)
    return all(most.get(key, 0) >= LIMIT for key in product(("leases", "fair"), KEYS)) and all(
        exceeds(times, COUNT - 1, PERIOD_MS) for times in rated_times(database)
    )


def holder_of_a_lease(database, workers, chance):
    """Return one of the workers that hold a lease, or None."""
    for worker in workers:
        assert worker.poll() is None, worker.stderr.read()
    names = str(database.rows("SELECT locked_by FROM mqlite_messages WHERE state = 'locked'"))
    return chance.choice([worker for worker in workers if f":{worker.pid}:" in names] or [None])


def wait_and_recall(database, condition, what):
    """Wait, and meanwhile recall the messages that killed workers have set aside (10.8)."""
    messages = Message.objects.db_manager(ALIAS)

    def check():
        for message in messages.filter(state="scheduled", turn=0):
            messages.run_now(message.pk)
        return condition()

    return wait_until(check, what)


@pytest.fixture(scope="module", params=KILLS)
def run(request, tmp_path_factory, migrated, django_db_blocker):
    """Kill workers that hold leases, and then let the others finish all messages."""
    directory = tmp_path_factory.mktemp("keyed")
    chance = random.Random(request.param)
    with database_in(directory, migrated, django_db_blocker) as database, ExitStack() as stack:
        prepare(database)
        finish = database.file("finish")

        def start():
            arguments = ("tests.crash.keyed", database.name, finish, chance.random(), *QUEUES)
            return stack.enter_context(running(*arguments, machine=chance.choice(MACHINES)))

        wait = partial(wait_and_recall, database)
        workers = [start() for _ in range(WORKERS)]
        stored = {id for _ in range(LIMIT + 2) for id in store_one_per_key(database)}
        wait_until(lambda: database.registered() >= WORKERS, "the workers to start")
        for _ in range(request.param):
            stored |= store_one_per_key(database)
            victim = wait(lambda: holder_of_a_lease(database, workers, chance), "a lease")
            victim.kill()
            victim.wait()
            workers[workers.index(victim)] = start()
        wait(lambda: has_reached_the_limits(database), "the limits to be reached")
        Path(finish).touch()
        wait(lambda: database.left() == 0, "every message to be finished")
        assert database.is_sound()
        completed = database.rows("""SELECT id FROM mqlite_messages
                                      WHERE state = 'completed'
                                        AND id IN (SELECT message FROM claimed)""")
        return Run(
            most_leases(database), rated_times(database), stored, {id for (id,) in completed}
        )


@pytest.mark.rule("27.1")
def test_live_leases_of_a_key_never_exceed_the_limit_and_reach_it(run):
    assert max(run.most_leases.values()) == LIMIT


@pytest.mark.rule("27.8")
def test_no_time_span_has_more_deliveries_of_a_key_than_the_rate(run):
    assert [exceeds(times, COUNT, PERIOD_MS) for times in run.rated_times] == [False, False]


@pytest.mark.rule("27.2")
def test_every_message_is_completed_in_the_end(run):
    assert run.completed == run.stored

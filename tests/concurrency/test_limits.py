"""Workers and other processes claim from limited queues and are killed at random.

A trigger that knows nothing of the limits notes each lease with its time and the number of live
leases of its queue.
"""

import random
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from tests.support.files import running
from tests.support.subsets import short_and_long
from tests.support.waiting import wait_until
from tests.support.workers import IS_POSTGRESQL, database_in

# The processes run once, whatever the number of xdist workers.
pytestmark = pytest.mark.xdist_group("limited")

KILLS = short_and_long(4, 10, "MQLITE_TEST_CRASH_ROUNDS")
PROCESSES = 6
CLAIMS_BETWEEN_KILLS = 40
MACHINES = ("one", "another") if IS_POSTGRESQL else (None, None)


@dataclass(frozen=True, kw_only=True)
class Limits:
    max_in_flight: int = 0
    count: int = 0
    period_ms: int = 0

    @property
    def rate(self):
        return (self.count, self.period_ms / 1_000) if self.count else None


# "rated" must be used up, so its period lets a claim be 200 ms late, as on a busy machine.
QUEUES = {
    "leases": Limits(max_in_flight=3),
    "rated": Limits(count=20, period_ms=4_000),
    "both": Limits(max_in_flight=2, count=3, period_ms=50),
}

# A killed process holds its leases for 0.2 s.
LEASE = 0.2

NOTE = """
    INSERT INTO claimed (message, queue, at, live) VALUES (NEW.id, NEW.queue, NEW.locked_at,
        (SELECT count(*) FROM mqlite_messages
          WHERE queue = NEW.queue AND state = 'locked' AND locked_until > NEW.locked_at));
"""
IS_CLAIM = "NEW.state = 'locked' AND OLD.state <> 'locked'"
# A worker gives a poison candidate back without starting it, which refunds its token.
IS_GIVEN_BACK = """OLD.state = 'locked' AND NEW.state IN ('active', 'scheduled')
                   AND NEW.delivery_count < OLD.delivery_count"""
GIVE_BACK = """
    UPDATE claimed SET at = NULL WHERE id = (SELECT max(id) FROM claimed WHERE message = NEW.id);
"""
SQLITE = [
    "CREATE TABLE claimed (id INTEGER PRIMARY KEY, message INT, queue TEXT, at INT, live INT)",
    f"""CREATE TRIGGER note_return AFTER UPDATE OF state ON mqlite_messages
        WHEN {IS_GIVEN_BACK} BEGIN {GIVE_BACK} END""",
    f"""CREATE TRIGGER note_claim AFTER UPDATE OF state ON mqlite_messages
        WHEN {IS_CLAIM} BEGIN {NOTE} END""",
]
POSTGRESQL = [
    """CREATE TABLE claimed (id BIGINT GENERATED ALWAYS AS IDENTITY,
                             message BIGINT, queue TEXT, at BIGINT, live INTEGER)""",
    f"""CREATE FUNCTION note_return() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN {GIVE_BACK} RETURN NULL; END $$""",
    f"""CREATE TRIGGER note_return AFTER UPDATE OF state ON mqlite_messages
        FOR EACH ROW WHEN ({IS_GIVEN_BACK}) EXECUTE FUNCTION note_return()""",
    f"""CREATE FUNCTION note_claim() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN {NOTE} RETURN NULL; END $$""",
    f"""CREATE TRIGGER note_claim AFTER UPDATE OF state ON mqlite_messages
        FOR EACH ROW WHEN ({IS_CLAIM}) EXECUTE FUNCTION note_claim()""",
]


def prepare(database):
    for name, limits in QUEUES.items():
        database.queue(
            name,
            lock_duration=LEASE,
            backoff_base=0,
            max_attempts=1_000_000,
            max_in_flight=limits.max_in_flight or None,
            rate=limits.rate,
        )
        database.enqueue_many(name, 50)
    for statement in POSTGRESQL if IS_POSTGRESQL else SQLITE:
        database.rows(statement)


@pytest.fixture(scope="module", params=KILLS)
def claims(request, tmp_path_factory, migrated, django_db_blocker):
    """Run the processes and kill them one by one; return time and live leases, by queue."""
    directory = tmp_path_factory.mktemp("limited")
    chance = random.Random(request.param)
    with database_in(directory, migrated, django_db_blocker) as database, ExitStack() as stack:
        prepare(database)

        def start(number):
            kind = "worker" if number % 2 else "claimer"
            arguments = ("tests.concurrency.limited", database.name, kind, chance.random(), *QUEUES)
            return stack.enter_context(running(*arguments, machine=MACHINES[number % 4 // 2]))

        processes = [start(number) for number in range(PROCESSES)]
        for _ in range(request.param):
            before = claimed(database)
            wait_until(
                lambda before=before: claimed(database) > before + CLAIMS_BETWEEN_KILLS,
                "the processes to claim",
            )
            number = chance.randrange(PROCESSES)
            assert processes[number].poll() is None, processes[number].stderr.read()
            processes[number].kill()
            processes[number].wait()
            processes[number] = start(number)
        claims = wait_until(
            lambda: reach_the_limits(noted := claims_of(database)) and noted,
            "the limits to be reached",
        )
        assert database.is_sound()
        return claims


def claims_of(database):
    sql = "SELECT at, live FROM claimed WHERE queue = '{}' ORDER BY id"
    return {name: database.rows(sql.format(name)) for name in QUEUES}


def delivery_times(claims):
    return [at for at, _ in claims if at is not None]


def reach_the_limits(claims):
    """Return whether the processes have used all leases and the whole rate; slow ones need time."""
    rated = QUEUES["rated"]
    return exceeds(
        delivery_times(claims["rated"]), rated.count * 9 // 10 - 1, rated.period_ms
    ) and all(
        any(live >= limits.max_in_flight for _, live in claims[name])
        for name, limits in QUEUES.items()
    )


def claimed(database):
    return database.scalar("SELECT count(*) FROM claimed")


def exceeds(times, count, period_ms):
    """Return whether any period has more than `count` of these times, which are in order."""
    return any(last - first < period_ms for first, last in zip(times, times[count:], strict=False))


@pytest.mark.rule("17.2")
@pytest.mark.parametrize("queue", ["leases", "both"])
def test_live_leases_never_exceed_the_limit_and_reach_it(claims, queue):
    assert max(live for _, live in claims[queue]) == QUEUES[queue].max_in_flight


@pytest.mark.rule("17.3")
@pytest.mark.parametrize("queue", ["rated", "both"])
def test_no_time_span_has_more_deliveries_than_the_rate(claims, queue):
    times = delivery_times(claims[queue])
    limits = QUEUES[queue]

    assert times == sorted(times)
    assert not exceeds(times, limits.count, limits.period_ms)


@pytest.mark.rule("17.3")
def test_processes_use_the_rate_up(claims):
    """Otherwise the test above proves nothing."""
    times = delivery_times(claims["rated"])
    limits = QUEUES["rated"]

    assert exceeds(times, limits.count * 9 // 10 - 1, limits.period_ms)


@pytest.mark.parametrize(
    ("times", "exceeded"),
    [
        ([0, 0], False),
        ([0, 0, 0], True),
        ([0, 0, 99], True),
        ([0, 0, 100], False),
        ([0, 50, 100, 149], True),
        ([0, 50, 100, 150], False),
    ],
    ids=str,
)
def test_oracle_detects_an_exceeded_rate(times, exceeded):
    assert exceeds(times, 2, 100) is exceeded

"""A worker's round trip beside other transactions, the project's triggers, and errors."""

from functools import partial

import pytest
from django.db import OperationalError, connection

from django_mqlite import enqueue, enqueue_many, signals
from django_mqlite.exceptions import MessageReferenced
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery import claim_rows
from django_mqlite.queue.delivery.claim import claimable_limits, settle_and_claim
from django_mqlite.queue.delivery.scan_positions import MANY_ENTRIES, ScanPositions
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.store.base.postgresql_locks import GROUPS
from django_mqlite.store.round_trip import PostgreSQLRoundTrip, RoundTripResult
from django_mqlite.transactions import is_lock_timeout, service_connection, short_lock_waits
from django_mqlite.types import Completion
from tests.store.postgresql.round_trips import round_trip, round_trips, states
from tests.support.engines import execute
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.postgresql_only("SQLite has only the general statements"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("unobserved"),
]


@pytest.fixture
def message(queue) -> Message:
    """A delivered message with a group, and a second one without."""
    enqueue("jobs", 1, group_id="g")
    enqueue("jobs", 2)
    return Message.objects.claim("jobs")[0]


@pytest.fixture
def completed():
    """The ids for which message_completed is sent."""
    ids = []

    def receive(id, **_):
        ids.append(id)

    signals.message_completed.connect(receive)
    yield ids
    signals.message_completed.disconnect(receive)


@pytest.fixture
def project(transactional_db):
    """A schema for the project's tables and functions."""
    execute(connection, "CREATE SCHEMA project")
    yield
    execute(connection, "DROP SCHEMA project CASCADE")


def on_delete(statement: str, timing: str = "NOT DEFERRABLE") -> None:
    """Add a trigger of the project to the completion of a message."""
    execute(
        connection,
        f"""CREATE FUNCTION project.run() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {statement}; RETURN NULL; END $$;
            CREATE CONSTRAINT TRIGGER run AFTER DELETE ON mqlite_messages {timing}
            FOR EACH ROW EXECUTE FUNCTION project.run()""",
    )


def assert_nothing_happened(message, completed):
    assert (message.state, completed) == ("locked", [])
    assert states() == ["locked", "active"]


# Round trips


@pytest.mark.parametrize(
    ("plain", "expected"),
    [(16, 1), (15, 2)],
    ids=["plain", "a claimed group reads the cancellation leases"],
)
def test_enqueue_and_a_busy_cycle_take_one_round_trip_each(make_queue, plain, expected):
    make_queue("jobs")
    enqueue_many("jobs", range(plain))

    with round_trips() as of_enqueue:
        enqueue("jobs", None, group_id="g")
    with service_connection("default"):
        _, first = round_trip()
        with round_trips() as of_cycle, short_lock_waits("default"):
            held, second = round_trip(first)

    assert (held, len(second)) == ([True] * 8, 8)
    assert (len(of_enqueue), len(of_cycle)) == (1, expected)


def test_large_claim_keeps_the_order_of_the_queues(queue, make_queue, monkeypatch):
    make_queue("limited", max_in_flight=9)
    monkeypatch.setattr(claim_rows, "LARGE_BYTES", 32 * 1024 * 1024)  # three messages per statement
    for name in ("jobs", "limited"):
        enqueue_many(name, range(9))
    positions = ScanPositions()
    positions.advance(
        RoundTripResult([], 0, MANY_ENTRIES * 1_000, positions.ranges(["jobs"]), None)
    )

    _, alone = round_trip()
    _, beside_limits = round_trip(queues=["jobs", "limited"], positions=positions)

    assert [message.queue for message in alone + beside_limits] == ["jobs"] * 6


# Other transactions

LOCKS = {
    "group": f"SELECT mqlite_lock({GROUPS}, 'jobs', 'g')",
    "group in raw SQL": "SELECT mqlite_lock_line('jobs', 'g')",
    "reference to the row": "SELECT FROM mqlite_messages WHERE id = 1 FOR KEY SHARE",
}


@pytest.mark.parametrize("held", LOCKS)
def test_completion_waits_for_a_short_transaction(message, first, completed, held):
    worker = Caller()
    first.begin()
    first.sql(LOCKS[held])

    worker.start(partial(round_trip, [message]))
    worker.wait_for_lock()
    assert_nothing_happened(message, completed)
    first.commit()

    assert worker.end()[0] == [True]
    assert (completed, states()) == ([1], ["locked"])


def test_completion_does_not_wait_long_for_a_group(message, first):
    first.begin()
    first.sql(LOCKS["group"])

    with service_connection("default"):
        held, claimed = round_trip([message])

    assert (held, [message.pk for message in claimed]) == ([None], [2])


def test_claim_skips_a_row_that_another_transaction_holds(queue, first):
    enqueue_many("jobs", range(2))
    first.begin()
    first.sql("SELECT FROM mqlite_messages WHERE id = 1 FOR UPDATE")

    with short_lock_waits("default"):
        _, claimed = round_trip()

    assert [message.pk for message in claimed] == [2]


@pytest.mark.parametrize(
    "restrict",
    [
        lambda: Queue.objects.get().pause(),
        lambda: Queue.objects.configure("jobs", max_in_flight=1),
        lambda: Queue.objects.configure("jobs", rate="1/min"),
    ],
    ids=["pause", "max_in_flight", "rate"],
)
def test_restriction_applies_to_a_round_trip_that_has_begun(message, project, first, restrict):
    on_delete("PERFORM pg_advisory_xact_lock(7)")
    worker = Caller()
    first.sql("SELECT pg_advisory_lock(7)")
    worker.start(partial(round_trip, [message]))
    worker.wait_for_lock()

    restrict()
    enqueue_many("jobs", range(2))
    first.sql("SELECT pg_advisory_unlock(7)")

    assert worker.end() == ([True], [])


@pytest.mark.parametrize("timing", ["NOT DEFERRABLE", "INITIALLY DEFERRED"])
def test_lock_timeout_applies_to_triggers(message, project, first, completed, timing):
    on_delete("PERFORM pg_advisory_xact_lock(7)", timing)
    first.sql("SELECT pg_advisory_lock(7)")

    with service_connection("default", lock_timeout=0.01), pytest.raises(OperationalError) as error:
        round_trip([message])

    assert is_lock_timeout(error.value)
    assert_nothing_happened(message, completed)


def test_round_trip_that_outlasts_the_patience_of_its_worker_claims_nothing(
    message, project, first, monkeypatch
):
    monkeypatch.setattr("django_mqlite.transactions.postgresql.ANSWER_TIMEOUT", 0.05)
    on_delete("PERFORM pg_advisory_xact_lock(7)")
    first.sql("SELECT pg_advisory_lock(7)")
    with service_connection("default", lock_timeout=600), pytest.raises(OperationalError):
        round_trip([message])
    connection.close()

    first.sql("SELECT pg_advisory_unlock(7)")
    first.sql("BEGIN; LOCK TABLE mqlite_messages; COMMIT")  # waits for the end of the round_trip

    assert states() == ["locked", "active"]


def test_settings_end_with_the_round_trip(message):
    settings = "SELECT name, setting FROM pg_settings UNION ALL SELECT 'now', mqlite_now() || ''"
    *before, _ = execute(connection, settings)

    with service_connection("default"):
        round_trip([message])

    *after, (_, now) = execute(connection, settings)
    assert after == before
    assert int(now) != message.finished_at.timestamp() * 1_000


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_round_trip_does_not_run_in_a_stricter_default_isolation(message, project, level):
    on_delete("ASSERT current_setting('transaction_isolation') = 'read committed'")
    execute(connection, f"SET default_transaction_isolation = '{level}'")
    connection.connection.isolation_level = connection.isolation_level  # as OPTIONS would
    try:
        held, claimed = round_trip([message])
    finally:
        connection.close()

    assert (held, len(claimed)) == ([True], 1)


# Errors


@pytest.mark.parametrize("timing", ["NOT DEFERRABLE", "INITIALLY DEFERRED"])
def test_foreign_key_undoes_the_whole_round_trip(message, project, completed, timing):
    execute(
        connection, f"CREATE TABLE project.notes (id BIGINT REFERENCES mqlite_messages {timing})"
    )
    execute(connection, "INSERT INTO project.notes VALUES (1)")

    with pytest.raises(MessageReferenced):
        round_trip([message])

    assert_nothing_happened(message, completed)


def test_deadlock_is_retried_and_signaled_once(message, project, completed):
    execute(connection, "CREATE SEQUENCE project.attempts")
    on_delete("IF nextval('project.attempts') = 1 THEN RAISE deadlock_detected; END IF")

    held, (claimed,) = round_trip([message])

    assert (held, completed, claimed.delivery_count) == ([True], [1], 1)
    assert execute(connection, "SELECT last_value FROM project.attempts") == [(2,)]


@pytest.mark.parametrize("error", [OperationalError, KeyboardInterrupt])
def test_completion_whose_response_is_lost_can_be_repeated(message, monkeypatch, error):
    send = PostgreSQLRoundTrip.complete_and_claim

    def lose_response(*arguments, **options):
        send(*arguments, **options)
        assert message.state == "completed"  # or the renewer would report a lost lease
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(PostgreSQLRoundTrip, "complete_and_claim", lose_response)
        with pytest.raises(error):
            round_trip([message])

    assert message.state == "locked"
    assert round_trip([message]) == ([True], [])


def test_receiver_runs_after_the_commit_and_cannot_lose_the_claim(message, first):
    seen = []

    def fail(**_):
        seen.extend(first.sql("SELECT id, state FROM mqlite_messages"))
        raise RuntimeError

    signals.message_completed.connect(fail)
    try:
        held, claimed = round_trip([message])
    finally:
        signals.message_completed.disconnect(fail)

    assert (held, len(claimed), seen) == ([True], 1, [(2, "locked")])


# The schema


def test_functions_survive_columns_that_a_later_release_adds(message):
    variables = "now lane room total worker secret taken held deleted ids leases name key report"
    columns = [(table, name) for table in ("messages", "queues") for name in variables.split()]
    columns.remove(("queues", "name"))
    _, claimed = round_trip([message])
    for table, name in columns:
        execute(connection, f"ALTER TABLE mqlite_{table} ADD COLUMN {name} TEXT")
    try:
        enqueue("jobs", 3, unique_key="k")
        limits = claimable_limits("default", ScanPositions().ranges(["jobs"]))
        kept = [Settlement(claimed[0], Completion(retain_ms=5))]
        held, (third,) = settle_and_claim("default", kept, ["jobs"], limit=1, worker="w")
    finally:
        for table, name in columns:
            execute(connection, f"ALTER TABLE mqlite_{table} DROP COLUMN {name}")

    assert (list(limits), held, third.data) == (["jobs"], [True], 3)


def test_user_with_table_rights_can_enqueue_and_work_beside_dead_rows(queue, first):
    first.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    enqueue_many("jobs", range(2_000))
    execute(connection, "DELETE FROM mqlite_messages")
    execute(connection, "CREATE ROLE clerk")
    execute(
        connection, "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO clerk"
    )
    execute(connection, "SET ROLE clerk")
    try:
        enqueue("jobs", None, group_id="g", unique_key="k")
        with service_connection("default"):
            held, _ = round_trip(round_trip()[1])
    finally:
        execute(connection, "RESET ROLE; DROP OWNED BY clerk; DROP ROLE clerk")

    assert (held, states()) == ([True], [])

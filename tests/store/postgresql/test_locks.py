"""The lock of a name excludes others, whether it is an advisory lock, a row or a bucket."""

import random
from itertools import product

import pytest

from django_mqlite.models import SettlementReceipt
from django_mqlite.queue.upkeep.retention import prune_records
from django_mqlite.store.base.postgresql_locks import GROUPS, lock_names
from tests.support.engines import execute

pytestmark = [pytest.mark.postgresql_only("interleaves two transactions"), pytest.mark.rule("6.8")]

ADVISORY_LOCKS = 32
"""The number of names of a transaction that are not locked with rows."""

LOCK = f"SELECT mqlite_lock({GROUPS}, 'jobs', 'a')"
TRY_LOCK = f"SELECT mqlite_try_lock({GROUPS}, 'jobs', 'a')"
LOCK_OF_TRIGGERS = "SELECT mqlite_lock_line('jobs', 'a')"

# The lock that triggers take for raw SQL.
LOCK_BUCKET = f"SELECT pg_advisory_xact_lock({GROUPS}, mqlite_bucket('jobs', 'a'))"
TRY_LOCK_BUCKET = f"SELECT pg_try_advisory_xact_lock({GROUPS}, mqlite_bucket('jobs', 'a'))"

WAYS = ("advisory", "row", "bucket")
PAIRS = pytest.mark.parametrize(("holding", "asking"), list(product(WAYS, WAYS)))


def begin(session, way):
    """Begin a transaction that locks its next name in this way."""
    session.begin()
    if way == "row":
        names = [("other", f"{id(session)} {n}") for n in range(ADVISORY_LOCKS)]
        lock_names(session.connection, GROUPS + 9, names)


def lock(way):
    return LOCK_BUCKET if way == "bucket" else LOCK


@PAIRS
def test_second_transaction_waits_while_the_holder_locks_again(first, second, holding, asking):
    begin(first, holding)
    begin(second, asking)
    first.sql(lock(holding))
    second.start_sql(lock(asking))
    second.wait_for_lock()

    first.sql(LOCK_OF_TRIGGERS)
    assert second.is_waiting()
    first.commit()

    second.end()
    assert first.sql(TRY_LOCK) == [(False,)]


@PAIRS
def test_attempt_fails_until_the_holder_has_ended(first, second, holding, asking):
    attempt = TRY_LOCK_BUCKET if asking == "bucket" else TRY_LOCK
    begin(first, holding)
    begin(second, asking)
    first.sql(lock(holding))

    assert second.sql(attempt) == [(False,)]
    first.rollback()
    assert second.sql(attempt) == [(True,)]
    assert first.sql(TRY_LOCK) == [(False,)]


def test_row_that_is_left_from_an_earlier_lock_is_locked_and_then_pruned(first, second):
    begin(first, "row")
    first.sql(LOCK)
    first.commit()
    begin(first, "row")
    first.sql(LOCK)

    assert second.sql(TRY_LOCK) == [(False,)]
    assert prune_records("default", limit=10) == 0
    first.commit()
    assert prune_records("default", limit=10) == 1
    assert not SettlementReceipt.objects.exists()


def test_waiter_with_an_advisory_lock_gives_way_to_one_with_the_row(open_session):
    holder, early, late = (open_session() for _ in range(3))
    for session, way in ((holder, "advisory"), (early, "advisory"), (late, "row")):
        begin(session, way)
        session.start_sql(LOCK)
        session.waits_before_its_end()

    holder.commit()

    late.end()
    early.wait_for_lock()
    late.commit()
    early.end()


def test_attempts_try_few_rows_of_a_queue_after_many_failures(first, second):
    begin(first, "row")
    first.sql(LOCK)
    second.begin()
    second.sql("SELECT setseed(0)")
    try_free_names = TRY_LOCK.replace("'a'", "n::text") + " FROM generate_series(1, 100) AS n"

    assert second.sql(f"{TRY_LOCK} FROM generate_series(1, 500)") == [(False,)] * 500
    assert 0 < second.sql(try_free_names).count((True,)) < 40
    assert second.sql(TRY_LOCK.replace("jobs", "mails")) == [(True,)]


# Each statement reads the count in its own snapshot, so two holders at once would lose an update.
COUNT_UP = """
    UPDATE mqlite_meta AS m SET updated_at = seen.updated_at + 1
      FROM (SELECT updated_at FROM mqlite_meta WHERE key = 'count') AS seen
     WHERE m.key = 'count'
"""


@pytest.mark.exhaustive
def test_random_transactions_hold_a_name_one_at_a_time(open_session):
    def count_up(connection, session, seed):
        chance, count = random.Random(seed), 0
        for _ in range(150):
            way = chance.choice(WAYS)
            begin(session, way)
            statement = TRY_LOCK if way != "bucket" and chance.random() < 0.3 else lock(way)
            if session.sql(statement) != [(False,)]:
                execute(connection, f"{LOCK_OF_TRIGGERS}; {COUNT_UP}")
                count += 1
            session.commit()
        return count

    sessions = [open_session() for _ in range(6)]
    sessions[0].sql("INSERT INTO mqlite_meta VALUES ('count', '', 0)")

    for seed, session in enumerate(sessions):
        session.start(count_up, session, seed)
    total = sum(session.end() for session in sessions)

    assert sessions[0].sql("SELECT updated_at FROM mqlite_meta WHERE key = 'count'") == [(total,)]

"""A settle that the database refuses for its data delays and loses no other."""
# ruff: noqa: F811 - fixtures of another module

import json
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.db import OperationalError, connection

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.types import Completion
from tests.integration.worker.claiming.test_consumer import (  # noqa: F401 - fixtures
    make_consumer,
    poll_until_idle,
    pool,
    shutdown,
)
from tests.support import postgresql
from tests.support.engines import execute
from tests.support.operations import row_of, state_of
from tests.support.workers import at_alias

TEXT = "Café “closed”"

REFUSE = {
    "sqlite": (
        """CREATE TRIGGER refuse BEFORE UPDATE ON mqlite_messages WHEN {condition}
           BEGIN SELECT RAISE(ABORT, 'refused'); END""",
        "DROP TRIGGER refuse",
    ),
    "postgresql": (
        "ALTER TABLE mqlite_messages ADD CONSTRAINT refused CHECK (({condition}) IS NOT TRUE)",
        "ALTER TABLE mqlite_messages DROP CONSTRAINT refused",
    ),
}


@contextmanager
def refusing(condition):
    """Let the database refuse the new rows for which the condition is true."""
    create, drop = REFUSE[connection.vendor]
    row = "NEW." if connection.vendor == "sqlite" else ""
    execute(connection, create.format(condition=row + condition))
    try:
        yield
    finally:
        execute(connection, drop)


@pytest.fixture
def three_ended(transactional_db, make_consumer, pool, queue):
    """A consumer whose three handlers have ended; the first has rejected its message."""
    pool.threads = 3
    messages = Message.objects.enqueue_many("jobs", [1, 2, 3])
    consumer = make_consumer()
    poll_until_idle(consumer)
    for message, error in zip(list(pool.running), [Reject("Shut", TEXT), None, None], strict=True):
        pool.end(message, error)
    return consumer, *messages


def test_refused_text_is_stored_as_ascii(three_ended):
    consumer, rejected, *others = three_ended

    with refusing(f"dead_letter_description = '{TEXT}'"):
        poll_until_idle(consumer)

    assert row_of(rejected)["dead_letter_description"] == r"Caf\xe9 \u201cclosed\u201d"
    assert row_of(rejected)["dead_letter_reason"] == "Shut"
    assert r"Caf\xe9" in row_of(rejected)["errors"][-1]["message"]
    assert [state_of(message) for message in others] == ["gone", "gone"]


def test_refused_settle_is_logged_and_left_to_its_lease(three_ended, caplog):
    consumer, rejected, *others = three_ended

    with refusing("state = 'dead_lettered'"):
        poll_until_idle(consumer)

    assert [state_of(message) for message in (rejected, *others)] == ["locked", "gone", "gone"]
    (record,) = caplog.records
    assert record.getMessage().startswith(f"the outcome of message #{rejected.pk} of jobs cannot")
    assert "\n" not in record.getMessage()


def test_database_error_among_single_settles_loses_none(three_ended):
    consumer, _, *others = three_ended
    receipts = []

    def fail_once(run, sql, *arguments):
        if "INSERT INTO mqlite_settlement_receipts" in sql or "mqlite_complete_and_claim" in sql:
            receipts.append(sql)
            if len(receipts) == 2:  # the first was part of the refused batch
                raise OperationalError("disk I/O error")
        return run(sql, *arguments)

    with refusing("state = 'dead_lettered'"), connection.execute_wrapper(fail_once):
        poll_until_idle(consumer)
        assert [state_of(message) for message in others] == ["locked", "locked"]
        poll_until_idle(consumer)

    assert [state_of(message) for message in others] == ["gone", "gone"]


@pytest.mark.postgresql_only("SQLite has no encodings")
@pytest.mark.parametrize(
    "encoding", ["LATIN1", pytest.param("SQL_ASCII", marks=pytest.mark.exhaustive)]
)
def test_worker_on_another_encoding_warns_and_settles(
    subprocesses, django_db_blocker, tmp_path, encoding
):
    name = postgresql.create_database(f"template0 ENCODING {encoding} LOCALE 'C'{libc()}")
    with django_db_blocker.unblock(), at_alias(name, tmp_path) as database:
        assert database.run("migrate", "--run-syncdb", "--skip-checks").ended_well()
        steps = [{"raise": TEXT}, {"reject": [TEXT, TEXT]}, {}]
        failed, rejected, done = (database.enqueue("jobs", s, max_attempts=1) for s in steps)

        worker = database.start("--burst")

        assert worker.exit_code() == 0, worker.output
        assert "mqlite.W024" in worker.output
        states = [database.state(message) for message in (failed, rejected, done)]
        assert states == ["dead_lettered", "dead_lettered", "gone"]
        assert "closed" in json.dumps(database.row(failed)["errors"])
    postgresql.drop_database(name)


def libc() -> str:
    """Return the clause that turns off the ICU locale of the tests' server, if it has one."""
    version = (Path(postgresql.socket_directory()) / "data" / "PG_VERSION").read_text()
    return " LOCALE_PROVIDER libc" if int(version) >= 15 else ""


@pytest.mark.parametrize(
    ("condition", "expected"),
    [("result || '' LIKE '%é%'", ([True], TEXT)), ("state = 'completed'", ([False], None))],
    ids=["stored as ASCII", "never stored"],
)
def test_receivers_learn_whether_a_refused_result_was_stored(
    transactional_db, make_consumer, make_queue, condition, expected
):
    make_queue("jobs", retain_completed=60)
    Message.objects.enqueue("jobs", 1)
    (message,) = Message.objects.claim("jobs")
    settles, answers = make_consumer().settles, []
    outcome = Completion(result=f'"{TEXT}"')
    settles.ready.append(Settlement(message, outcome, on_written=answers.append))

    with refusing(condition):
        settles.write()

    assert ([answer.is_committed for answer in answers], Message.objects.get().result) == expected

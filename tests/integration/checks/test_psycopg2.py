"""Real processes with psycopg2, which the queue's own database cannot use."""

from functools import partial

import pytest

pytestmark = [
    pytest.mark.new_interpreter,
    pytest.mark.postgresql_only("psycopg2 is a driver for PostgreSQL"),
]

ENQUEUE = ("shell", "-c", "from django_mqlite import enqueue; enqueue('jobs', {})")
OTHERS = ("migrate --skip-checks", "runworker", "runreaper", "mqlite doctor", "mqlite stats")


@pytest.fixture
def manage(database):
    pytest.importorskip("psycopg2", reason="NOT TESTED: psycopg2 is absent")
    return partial(database.run, DJANGO_SETTINGS_MODULE="tests.support.psycopg2_settings")


@pytest.mark.parametrize(
    "command",
    [("migrate",), ENQUEUE]
    + [pytest.param(command.split(), marks=pytest.mark.exhaustive) for command in OTHERS],
    ids=lambda command: " ".join(command[:2]),
)
def test_command_reports_the_driver(manage, command):
    process = manage(*command)

    assert process.exit_code() != 0
    assert "mqlite.E014" in process.output, process.output
    assert "To keep psycopg2, give the queue a second database" in process.output
    assert ("Traceback" in process.output) == (command == ENQUEUE or "--skip-checks" in command)


def test_handler_of_a_queue_in_sqlite_can_use_psycopg2(database, manage):
    for command in (("migrate", "--database=queue"), ENQUEUE, ("runworker", "--burst")):
        assert manage(*command, MQLITE_TEST_QUEUE_FILE=database.file("queue")).ended_well()

    assert database.handled() == [1]

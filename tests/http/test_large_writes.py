"""A large write may take longer than the timeouts of the writer's connection to PostgreSQL."""

import time

import pytest
from django.db import OperationalError, connection

from django_mqlite.http import wire
from django_mqlite.http.rpcs.send import SendRequest
from django_mqlite.models import Message, Subscription
from django_mqlite.store.enqueue.postgresql import PostgreSQLEnqueue
from django_mqlite.transactions import service_connection, write_transaction
from tests.http.test_writer import send_all

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.postgresql_only("only its connections have timeouts"),
    pytest.mark.rule("24.7"),
]

MIB = 1024 * 1024
TIMEOUT, STALL = 2, 2.5
IDLE_TIMEOUT = "SHOW idle_in_transaction_session_timeout"


@pytest.fixture(autouse=True)
def _short_timeout(queue, monkeypatch, settings):
    monkeypatch.setattr("django_mqlite.transactions.postgresql.ANSWER_TIMEOUT", TIMEOUT)
    settings.MQLITE = {"MAX_BODY_BYTES": 8 * MIB}


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.description and cursor.fetchone()[0]


@pytest.fixture
def stall(request, monkeypatch):
    """Stall the client before its INSERT, or the server once in the INSERT or in the COMMIT."""
    if request.param == "client":
        enqueue_many = PostgreSQLEnqueue.enqueue_many

        def slow(*args, **options):
            time.sleep(STALL)  # the server's clock cannot be moved
            return enqueue_many(*args, **options)

        monkeypatch.setattr(PostgreSQLEnqueue, "enqueue_many", slow)
        yield
        return
    execute(f"""
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_sleep({STALL}) WHERE NEW.id = (SELECT min(id) FROM mqlite_messages);
            RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER stall AFTER INSERT ON mqlite_messages
        INITIALLY {"DEFERRED" if request.param == "commit" else "IMMEDIATE"}
        FOR EACH ROW EXECUTE FUNCTION stall()
    """)
    yield
    execute("DROP FUNCTION stall CASCADE")


def send(name, count, size):
    messages = [wire.Message(body=bytes(size))] * count
    (answer,) = send_all([SendRequest(queue=name, messages=messages)])
    return answer


def stored_ids():
    return list(Message.objects.order_by("pk").values_list("pk", flat=True))


@pytest.mark.parametrize(
    ("stall", "count"),
    [("client", 8), ("insert", 8), ("commit", 8), ("insert", 1)],
    indirect=["stall"],
)
def test_slow_large_send_is_stored_once(stall, count):
    answer = send("jobs", count, 8 * MIB // count)

    assert answer == stored_ids()
    assert len(answer) == count


@pytest.mark.parametrize("stall", ["commit"], indirect=True)
def test_copies_for_subscriptions_count_as_one_large_write(stall):
    for number in range(8):
        Subscription.objects.subscribe("events", f"copy{number}")

    answer = send("events", 1, MIB)

    assert answer == stored_ids()[-1:]
    assert len(stored_ids()) == 8


def test_longer_timeouts_end_with_the_transaction():
    with service_connection("default"):
        with write_transaction("default"):
            Message.objects.enqueue("jobs", bytes(8 * MIB))
            Message.objects.enqueue("jobs", bytes(2 * MIB))
            assert execute(IDLE_TIMEOUT) == "16s"

        with write_transaction("default"):
            assert execute(IDLE_TIMEOUT) == "2s"
        with pytest.raises(OperationalError, match="silent for 2 s"):
            execute(f"SELECT pg_sleep({4 * TIMEOUT})")
    connection.close()


def test_large_write_sets_no_timeout_on_the_projects_connection():
    with write_transaction("default"):
        Message.objects.enqueue("jobs", bytes(2 * MIB))

        assert execute(IDLE_TIMEOUT) == "0"

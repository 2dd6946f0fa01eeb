"""The limits of an engine on the size of a message and of a statement."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import Draft, MessageTooLarge, enqueue, enqueue_many
from django_mqlite.libsql.base import DatabaseWrapper as LibSQL
from django_mqlite.models import Message
from django_mqlite.queue.sending import enqueue_rows
from django_mqlite.transactions.outages import LARGE_WRITE
from django_mqlite.types import NewMessage
from django_mqlite.utils.engines import ENGINES, engine_of


def of_size(size):
    return NewMessage("jobs", b"x" * (size - 2), properties="{}")


@pytest.mark.parametrize("neighbors", [0, 1])
def test_body_and_properties_count_toward_the_limit_of_the_engine(queue, monkeypatch, neighbors):
    engine = engine_of(connection)._replace(max_message_bytes=10, max_statement_bytes=10)
    monkeypatch.setattr(enqueue_rows, "engine_of", lambda _: engine)
    fitting = enqueue("jobs", of_size(10))

    with pytest.raises(MessageTooLarge) as raised:
        enqueue_many("jobs", [*[of_size(2)] * neighbors, of_size(11)])

    assert str(raised.value) == str(MessageTooLarge(11, 10, is_fixed=True))
    assert list(Message.objects.all()) == [fitting]


@pytest.mark.parametrize(
    ("sizes", "max_bytes", "counts"),
    [
        ([], 10, []),
        ([5, 5, 5, 5, 5], 10, [2, 2, 1]),
        ([5, 6, 5], 10, [1, 1, 1]),
        ([11, 2, 2, 11], 10, [1, 2, 1]),
        ([2] * 1_001, 10_000, [1_000, 1]),
    ],
)
def test_bulk_enqueue_fills_each_statement_to_its_limit(sizes, max_bytes, counts):
    chunks = enqueue_rows._chunks(list(map(of_size, sizes)), max_bytes)

    assert list(map(len, chunks)) == counts


@pytest.mark.parametrize("options", [{}, {"dedup_window": 60}, {"fair": True}], ids=str)
def test_duplicate_in_one_statement_does_not_stop_the_next(make_queue, monkeypatch, options):
    monkeypatch.setattr(enqueue_rows, "CHUNK_ROWS", 2)
    make_queue("jobs", **options)

    sent = enqueue_many("jobs", [Draft(key, unique_key=key) for key in "aabca"])

    assert [message.duplicate for message in sent] == [False, True, False, False, True]
    assert [message.data for message in Message.objects.claim("jobs", limit=9)] == list("abc")


@pytest.mark.parametrize(
    ("message", "needs_transaction"),
    [
        (of_size(2), False),
        (of_size(LARGE_WRITE), False),
        (of_size(LARGE_WRITE + 1), True),
        (of_size(2)._replace(unique_key="k"), True),
        (of_size(2)._replace(limit_key="k"), True),
    ],
)
def test_only_a_key_or_a_large_message_needs_a_transaction(make_queue, message, needs_transaction):
    make_queue("jobs", fair=True)

    with CaptureQueriesContext(connection) as queries:
        enqueue("jobs", message)

    assert any("SAVEPOINT" in query["sql"] for query in queries) is needs_transaction


@pytest.mark.sqlite_only("on PostgreSQL, a trigger admits each message")
def test_bulk_enqueue_leaves_later_admissions_to_claims(make_queue, monkeypatch):
    monkeypatch.setattr(enqueue_rows, "CHUNK_ROWS", 2)
    monkeypatch.setattr(enqueue_rows, "MAX_ADMITTED", 4)
    for keys, admitted in (("ab", 2), ("abcdef", 4)):
        make_queue(keys, fair=True)

        enqueue_many(keys, [Draft(1, limit_key=key) for key in keys])

        assert Message.objects.filter(queue=keys, turn__gt=0).count() == admitted


def test_no_engine_refuses_a_message_that_an_enqueue_does_not_measure():
    engines = [*ENGINES.values(), LibSQL.mqlite_engine]

    assert all((engine.max_message_bytes or LARGE_WRITE) >= LARGE_WRITE for engine in engines)

"""The Python calls and the statements of one enqueue, so that they do not grow unnoticed."""

from functools import partial

import pytest
from django.db import connection, connections

from django_mqlite import enqueue
from django_mqlite.cursor_instrumentation import is_unobserved
from django_mqlite.store.postgresql.enqueue import FIRST_ENQUEUES
from tests.support.python_calls import count_calls, unobserved_tasks  # noqa: F401
from tests.support.worker_app.tasks import double_async

LOCKING = ("django_mqlite.sqlite3.connection.", "django_mqlite.sqlite3.writer_queue.")
"""The modules of SQLite's write lock, whose calls depend on other writers."""


@pytest.mark.django_db(transaction=True)
@pytest.mark.not_on_libsql("sends each statement through its own driver")
@pytest.mark.parametrize(
    ("action", "limits"),
    [
        (partial(double_async.enqueue, 1), {"sqlite": 74, "postgresql": 67}),
        (partial(enqueue, "default", {"a": 1}), {"sqlite": 59, "postgresql": 52}),
    ],
    ids=["task", "message"],
)
@pytest.mark.usefixtures("unobserved_tasks")
def test_enqueue_makes_few_calls(make_queue, django_db_blocker, monkeypatch, action, limits):
    make_queue("default")
    monkeypatch.setattr(connections["default"], "execute_wrappers", [])  # loaddata leaves one
    with django_db_blocker.unblock():  # Django's test case observes the cursor
        assert is_unobserved(connections["default"])
        for _ in range(FIRST_ENQUEUES + 1):
            action()

        with count_calls() as calls:
            action()

    counted = {name: count for name, count in calls.items() if not name.startswith(LOCKING)}
    assert 0 < sum(counted.values()) <= limits[connection.vendor], counted


@pytest.mark.django_db(transaction=True)
@pytest.mark.sqlite_only("PostgreSQL has test_first_enqueues.py")
def test_first_enqueue_on_a_connection_runs_no_extra_statement(make_queue):
    make_queue("default")
    connection.close()
    connection.ensure_connection()
    traced = []
    connection.connection.set_trace_callback(traced.append)

    double_async.enqueue(1)

    connection.close()
    statements = dict.fromkeys(traced)  # SQLite reports the INSERT again for each trigger
    assert [sql.split()[0] for sql in statements] == ["BEGIN", "INSERT", "COMMIT"]

"""The statements of a connection's first enqueue, which each request pays for."""

import pytest
from django.db import connection

from tests.support.worker_app.tasks import double_async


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

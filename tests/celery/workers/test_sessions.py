"""The PostgreSQL sessions that `celery worker` opens with CONN_MAX_AGE=0."""

import pytest

from tests.support.waiting import HOUR, wait_until

pytestmark = pytest.mark.postgresql_only("SQLite has no sessions")

TASKS = 30

THIS_DATABASE = "WHERE datname = current_database()"


@pytest.mark.parametrize("pool", ["prefork", pytest.param("threads", marks=pytest.mark.exhaustive)])
def test_tasks_and_their_states_share_a_session(
    app, database, start, configure, set_constants, pool
):
    configure(imports=["tests.celery.workers.sessions"])
    set_constants(
        {f"worker.surroundings.spare_sessions.{name}": HOUR for name in ("MAX_IDLE", "MAX_AGE")}
    )
    results = [app.send_task("query", [number % 2]) for number in range(TASKS)]

    worker = start("-P", pool)
    database.wait_empty()
    worker.terminate()

    assert worker.exit_code() == 0
    assert [result.state for result in results] == ["SUCCESS", "FAILURE"] * (TASKS // 2)
    others = f"SELECT count(*) - 1 FROM pg_stat_activity {THIS_DATABASE}"
    wait_until(lambda: database.scalar(others) == 0, "the sessions to report their end")
    assert database.scalar(f"SELECT sessions FROM pg_stat_database {THIS_DATABASE}") < TASKS // 2

"""A failure is reported even if the thread of its task cannot connect to the database."""

import pytest

from tests.celery.workers.project import notes
from tests.support.waiting import wait_until

from . import project
from .conftest import pools

pytestmark = pytest.mark.postgresql_only("has a limit on connections")


@pools("threads", "processes", rarely=["async", "children"])
def test_task_that_fails_for_lack_of_a_connection_sends_task_finished(pool, database):
    role = f"limited_{database.name}"
    database.rows(f"CREATE ROLE {role} LOGIN")
    database.rows(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    worker = pool.start(MQLITE_TEST_ROLE=role)
    pool.call(project.note, "started")
    database.wait_empty()
    database.rows(f"ALTER ROLE {role} CONNECTION LIMIT 0")
    task = project.call_async if pool.name == "async" else project.call

    result = task.using(max_attempts=2).enqueue("query")

    wait_until(lambda: len(notes()) > 1, "task_finished")
    worker.terminate()
    assert worker.exit_code() == 0
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 2)
    assert "too many connections" in result.errors[-1].traceback
    assert notes() == ["started", project.summary(result)], worker.output
    assert f"path={task.module_path} state=FAILED" in worker.output

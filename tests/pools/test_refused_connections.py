"""A failure is reported even if the thread of its task cannot connect to the database."""

import pytest

from tests.celery.workers.project import notes
from tests.support.waiting import wait_until

from . import project

pytestmark = pytest.mark.postgresql_only("has a limit on connections")


@pytest.mark.parametrize(
    ("pool", "error"),
    [
        ("threads", "OperationalError"),
        ("async", "OperationalError"),
        ("processes", "OperationalError"),
        ("processes", "WorkerDied"),
    ],
    indirect=["pool"],
)
def test_failed_task_sends_task_finished_without_a_connection(pool, database, error):
    role = f"limited_{database.name}"
    database.rows(f"CREATE ROLE {role} LOGIN")
    database.rows(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    worker = pool.start(MQLITE_TEST_ROLE=role)
    pool.call(project.note, "started")
    database.wait_empty()
    database.rows(f"ALTER ROLE {role} CONNECTION LIMIT 0")
    task = project.call_async if pool.name == "async" else project.call

    result = task.using(max_attempts=2).enqueue("query", error == "WorkerDied")

    wait_until(lambda: len(notes()) > 1, "task_finished")
    worker.terminate()
    assert worker.exit_code() == 0
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 2)
    assert result.errors[-1].exception_class_path.endswith(error)
    assert notes() == ["started", project.summary(result)], worker.output
    assert f"path={task.module_path} state=FAILED" in worker.output

"""A running worker imports nothing: a deployment may have replaced the files."""

import pytest

from tests.celery.workers.project import notes

from . import project
from .conftest import pools

pytestmark = pytest.mark.new_interpreter


@pools("threads", "celery prefork", rarely=["async", "children", "processes", "celery threads"])
def test_running_worker_imports_only_what_a_task_imports(pool, database):
    worker = pool.start(MQLITE_TEST_IMPORTS="1")

    for function in (project.wait_for_a_task, project.fail, project.import_late):
        pool.call(function)
    database.wait_empty()
    worker.terminate()

    assert worker.exit_code() == 0
    assert notes() == ["import tabnanny"], " ".join(notes())

"""A real worker of the previous release beside `migrate`. Its code comes from the git history."""

import re
import time

import pytest

from django_mqlite.models import Message
from tests.releases.project.produce import produce
from tests.releases.releases import PREVIOUS, check_out, manage, restored
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses", "routed")]


def handled_by(worker):
    return [int(id) for id in re.findall(r"handled #(\d+)", worker.output)]


def enqueued_by(producer):
    return [int(id) for id in re.findall(r"enqueued #(\d+)", producer.output)]


def test_process_of_the_previous_release_imports_that_release(tmp_path):
    program = "import django_mqlite; print(django_mqlite.__file__)"
    with restored(PREVIOUS, tmp_path) as database:
        process = manage(database, "shell", "-c", program, code=check_out(PREVIOUS, tmp_path))

        assert process.ended_well()
    assert str(tmp_path) in process.output


PRODUCE = """
from pathlib import Path
from tests.releases.project.produce import report
report(Path({stop!r}).exists)
"""


def test_worker_of_the_previous_release_works_during_and_after_migrate(tmp_path):
    code, stop = check_out(PREVIOUS, tmp_path), tmp_path / "stop"
    with restored(PREVIOUS, tmp_path) as database:
        worker = manage(database, "runworker", code=code).wait_ready()
        producer = manage(database, "shell", "-c", PRODUCE.format(stop=str(stop)), code=code)
        producer.wait_said("enqueued")

        assert manage(database, "migrate").ended_well()
        goal, deadline = len(enqueued_by(producer)) + 50, time.monotonic() + PATIENCE
        ids = list(
            produce(lambda: len(enqueued_by(producer)) > goal or time.monotonic() > deadline)
        )
        stop.touch()
        assert producer.ended_well()

        wait_until(lambda: not Message.objects.filter(queue="groups").exists(), "an empty queue")
        worker.stop()

        assert database.scalar("SELECT count(*) FROM django_migrations") > 1
    ids = sorted(ids + enqueued_by(producer))
    assert sorted(id for id in handled_by(worker) if id >= ids[0]) == ids
    assert "database failed" not in worker.output

"""Real workers of earlier releases beside `migrate`. Their code comes from the git history."""

import re
import time

import pytest
from django.db import connections

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.transactions.schema_check import needs_migration
from tests.releases.project.produce import produce
from tests.releases.releases import FORMAT_1, RELEASES, check_out, manage, restored
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses", "routed")]


def handled_by(worker):
    return [int(id) for id in re.findall(r"handled #(\d+)", worker.output)]


def enqueued_by(producer):
    return [int(id) for id in re.findall(r"enqueued #(\d+)", producer.output)]


@pytest.mark.parametrize("commit", RELEASES)
def test_process_of_a_release_imports_that_release(commit, tmp_path):
    program = "import django_mqlite; print(django_mqlite.__file__)"
    with restored(commit, tmp_path) as database:
        process = manage(database, "shell", "-c", program, code=check_out(commit, tmp_path))

        assert process.ended_well()
    assert str(tmp_path) in process.output


PRODUCE = """
from pathlib import Path
from tests.releases.project.produce import report
report(Path({stop!r}).exists)
"""


@pytest.mark.parametrize("commit", [commit for commit in RELEASES if commit != FORMAT_1])
def test_worker_of_a_release_works_during_and_after_migrate(commit, tmp_path):
    code, stop = check_out(commit, tmp_path), tmp_path / "stop"
    with restored(commit, tmp_path) as database:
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


RUN_WITHOUT_POLLS = """
from django.core.management import call_command
from django_mqlite.doorbell import postgresql
from django_mqlite.worker import consumer
postgresql.SLOW_POLL = postgresql.FAST_POLL = consumer.MAX_POLL_INTERVAL = 3600
call_command("runworker", "--no-reaper", "--queues=jobs")
"""


@pytest.mark.postgresql_only("on SQLite, every enqueue notifies")
def test_enqueue_wakes_a_worker_that_takes_no_listener_lock(tmp_path):
    commit = "51480c5"
    with restored(commit, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        code = check_out(commit, tmp_path)
        worker = manage(database, "shell", "-c", RUN_WITHOUT_POLLS, code=code).wait_ready()

        for _ in range(5):
            worker.wait_said(f"handled #{enqueue('jobs', None).pk}")
        worker.stop()


@pytest.mark.sqlite_only("format 1 had only SQLite")
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_migrate_refuses_until_the_worker_of_format_1_has_ended(format_1, tmp_path, ending):
    code = check_out(FORMAT_1, tmp_path)
    worker = manage(format_1, "runworker", "--queues=jobs", code=code).wait_ready()
    format_1.wait_registered(1)

    refused = manage(format_1, "migrate")
    assert refused.exit_code() == 1
    assert re.search(rf":{worker.pid}:\w+\. Stop them", refused.output), refused.output
    assert "Traceback" not in refused.output
    assert needs_migration(connections[ALIAS])

    getattr(worker, ending)()

    assert manage(format_1, "migrate").ended_well()
    message = enqueue("jobs", None)
    successor = manage(format_1, "runworker", "--burst")
    assert successor.ended_well()
    assert message.pk in handled_by(successor)

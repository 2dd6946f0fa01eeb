"""Real workers count the runs of tasks."""

import signal

import pytest
from django.test import override_settings

from django_mqlite.models import Queue
from django_mqlite.monitoring.statistics.deaths import recent_deaths
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.monitoring.statistics.task_stats import task_stats
from tests.support.task_runs import write
from tests.support.worker_app.tasks import double, double_async
from tests.support.workers import ALIAS, WorkerRouter


def test_processes_add_up_their_runs(database):
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        for task in [double] * 30 + [double_async] * 10:
            task.enqueue(1)

    assert database.start("--processes=2", "--burst").ended_well()

    assert [(task.name, task.counts.outcomes[0]) for task in task_stats(ALIAS)] == [
        (double.module_path, 30),
        (double_async.module_path, 10),
    ]


@pytest.mark.parametrize(
    ("option", "starts", "exit_code"),
    [("--threads=1", 3, None), ("--processes=2", 1, -signal.SIGKILL)],
)
def test_task_that_kills_its_process_has_failed_runs(database, option, starts, exit_code):
    database.queue("default", max_attempts=2, backoff_base=0)
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        double.enqueue(1, kill_attempts=2)

    for _ in range(starts):
        database.start(option, "--burst").exit_code()

    (letter,), (task,) = database.dead_letters(), task_stats(ALIAS)
    (queue,) = Queue.objects.db_manager(ALIAS).overview(queue="default")
    assert (task.counts.outcomes, queue.failed) == ([0, 1, 1, 0], 2)
    assert [(d.runs, d.exit_code, d.memory > 2**20) for d in recent_deaths(ALIAS)] == [
        ((("default", letter.pk, double.module_path),), exit_code, True)
    ] * 2


@pytest.mark.postgresql_only("SQLite has one lock for all writers")
def test_worker_keeps_its_runs_while_another_one_writes(database):
    counter = TaskCounter()
    counter.add("shop.mail", "default", (0, 1, "completed", 0, 1))

    with database.other_program() as other:
        other.execute("SELECT pg_advisory_lock(hashtextextended('mqlite:tasks', 0))")
        write(counter, using=ALIAS, is_last=False)
        assert counter
        other.execute("SELECT pg_advisory_unlock_all()")
    write(counter, using=ALIAS, is_last=False)

    assert not counter

"""Celery's beat_schedule in real workers."""

import pytest

from django_mqlite.models import Schedule
from tests.support.waiting import PATIENCE, wait_until

from .project import notes


@pytest.mark.rule("28.8")
def test_two_workers_send_each_tick_once(database, configure, shared_clock):
    configure(beat_schedule={"sum up": {"task": "add", "schedule": 1, "args": [1, 2]}})
    workers = [database.start(), database.start()]
    for worker in workers:
        worker.wait_ready()
    wait_until(Schedule.objects.filter(key__startswith="schedule:sum-up-").exists, "the schedule")

    for count in (1, 2):
        shared_clock.advance(1)
        wait_until(lambda count=count: len(notes()) >= count, "a tick")
    for worker in workers:
        worker.stop()

    assert notes() == ["add 1 2"] * 2
    assert database.scalar("SELECT count(*) FROM mqlite_messages") == 2


def test_running_beat_publishes_for_its_liveness_probe(database, configure, celery, app):
    entry = {"task": "add", "schedule": 1, "args": [1, 2]}
    configure(beat_schedule={"sum": entry}, imports=["tests.celery.workers.probes"])
    database.start().wait_ready()
    wait_until(Schedule.objects.filter(key="schedule:sum").exists, "the schedule")

    celery("beat", f"--schedule={database.beside / 'beat'}")

    wait_until(lambda: ids_from_beat()[1:], "two ticks from beat")
    assert [app.AsyncResult(id).get(PATIENCE) for id in ids_from_beat()[:2]] == [3, 3]


def ids_from_beat():
    return [line.split()[-1] for line in notes() if line.startswith("beat has published")]

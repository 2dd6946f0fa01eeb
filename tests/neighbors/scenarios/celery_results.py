"""Tasks, chains and chords with the result backends of other packages."""

from datetime import timedelta
from pathlib import Path

import pytest
from celery import chord, current_app, group
from celery.exceptions import ChordError, WorkerLostError
from django.db import transaction
from django.utils import timezone

from django_mqlite.models import DeadLetter, Message
from tests.neighbors.sums import tasks
from tests.support.waiting import PATIENCE, wait_until

WAIT = {"timeout": PATIENCE, "interval": 0.05}


def wait_idle():
    unfinished = Message.objects.exclude(state__in=["completed", "dead_lettered"])
    wait_until(lambda: not unfinished.exists(), "the worker to run every task")


def error_of(result):
    wait_until(result.ready, "the task to end")
    assert result.state == "FAILURE"
    return result.result


def run():
    assert tasks.add.delay(1, 2).get(**WAIT) == 3
    assert tasks.flaky.delay().get(**WAIT) == 1
    with pytest.raises(KeyError, match="boom"):
        tasks.fail.delay().get(**WAIT)

    waiting = tasks.wait_for.delay("go on")
    wait_until(lambda: waiting.state == "STARTED", "the state STARTED")
    Path("go on").touch()
    waiting.get(**WAIT)

    assert (tasks.add.s(1, 1) | tasks.add.s(2)).delay().get(**WAIT) == 4
    assert group(tasks.add.s(n, n) for n in range(3)).delay().get(**WAIT) == [0, 2, 4]
    assert chord([tasks.add.s(n, n) for n in range(100)])(tasks.total.s()).get(**WAIT) == 9_900

    for member, cause in ((tasks.fail, "KeyError"), (tasks.die, "WorkerLostError")):
        header = [tasks.add.s(1, 1), member.s()]
        error = error_of(chord(header)(tasks.total.s().on_error(tasks.errback.s())))
        assert isinstance(error, ChordError)
        assert cause in str(error)
    wait_until(lambda: len(tasks.notes()) >= 3, "the errbacks")
    wait_idle()
    assert tasks.notes() == ["total", "ChordError", "ChordError"]


def chord_with_kill(member, moment):
    """Return the result of a chord whose worker is killed, and how often its body has run."""
    Path(f"die {moment} the commit").touch()
    result = chord([member.s(1, 2)])(tasks.total.s(label := f"{member.name} {moment}"))
    wait_until(result.ready, "the chord to end")
    wait_idle()
    assert not Path(f"die {moment} the commit").exists()
    return result.state, tasks.notes().count(label)


def kill_with_django_db():
    assert chord_with_kill(tasks.add_late, "before") == ("SUCCESS", 1)
    assert chord_with_kill(tasks.add_late, "after") == ("SUCCESS", 1)
    assert chord_with_kill(tasks.add, "after") == ("SUCCESS", 1)
    assert chord_with_kill(tasks.add, "before") == ("FAILURE", 0)


def kill_with_redis():
    assert chord_with_kill(tasks.add, "after") == ("SUCCESS", 1)
    # The body is not lost. As in Celery, Redis sends it again if its own claim has expired.
    assert chord_with_kill(tasks.add, "before") in {("SUCCESS", 1), ("SUCCESS", 2)}


def rows_of_django_db():
    from django_celery_results.models import ChordCounter, TaskResult  # noqa: PLC0415

    old, new = tasks.add.delay(1, b=2), tasks.fail.delay()
    wait_idle()
    row = TaskResult.objects.get(task_id=old.id)
    assert (row.task_name, row.result) == (tasks.add.name, "3")
    assert (row.task_args, row.task_kwargs) == ('"(1,)"', "\"{'b': 2}\"")
    assert row.worker
    assert row.date_started <= row.date_done
    assert "KeyError" in TaskResult.objects.get(task_id=new.id).traceback

    TaskResult.objects.filter(pk=row.pk).update(date_done=timezone.now() - timedelta(days=2))
    current_app.send_task("celery.backend_cleanup")
    wait_idle()
    assert (old.state, new.state) == ("PENDING", "FAILURE")

    with transaction.atomic():
        chord([tasks.add.s(1, 1)])(tasks.total.s())
        transaction.set_rollback(True)
    assert not ChordCounter.objects.exists()

    # A member that is redriven while the others run is not counted twice.
    result = chord([tasks.fail.s(), tasks.wait_for.s("last")])(tasks.total.s())
    dead = DeadLetter.objects.filter(correlation_id=result.parent.results[0].id)
    DeadLetter.objects.redrive([wait_until(dead.first, "a dead letter").pk])
    wait_until(dead.first, "a second failure")
    Path("last").touch()
    assert isinstance(error_of(result), ChordError)
    assert not ChordCounter.objects.exists()


def without_backend():
    (tasks.add.s(1, 1) | tasks.note.s()).delay()
    wait_idle()
    tasks.die.apply_async(link_error=tasks.errback.s())
    wait_until(lambda: len(tasks.notes()) == 2, "the errback")
    assert tasks.notes() == ["2", WorkerLostError.__name__]

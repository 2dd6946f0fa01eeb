"""Every pool keeps the log of an attempt, however that ends."""

import pytest

from django_mqlite.models import Message
from tests.celery.workers.project import notes
from tests.support.waiting import HOUR, wait_until

from . import logging_tasks
from .conftest import pools

TIMEOUT = 20


def enqueue(pool, name, how, *, timeout=None):
    if pool.name.startswith("celery"):
        logging_tasks.bake_in_celery.apply_async((name, how), time_limit=timeout)
    else:
        task = logging_tasks.bake_async if pool.name == "async" else logging_tasks.bake
        task.using(timeout=timeout).enqueue(name, how)
    return Message.objects.latest("pk")


def first_log(message, meanwhile=lambda: None):
    """Wait for the end of the first attempt, and return its texts."""

    def ended():
        meanwhile()
        stored = Message.objects.get(pk=message.pk)
        return (stored.errors or stored.state == "completed") and stored

    return [line.text for line in wait_until(ended, "the end").logs()[0].lines]


def start(pool, *arguments):
    for queue in ("default", "celery"):
        pool.database.queue(queue, lock_duration=HOUR, retain_completed=HOUR)
    return pool.start(*arguments)


def begun(pool, name, how, **options):
    message = enqueue(pool, name, how, **options)
    wait_until(lambda: f"{name} begins" in notes(), "the start")
    return message


@pytest.mark.rule("34.2")
@pools("threads", "async", "children", "processes", "celery prefork", rarely=["celery threads"])
def test_each_attempt_keeps_its_own_lines(pool, set_constants):
    set_constants({"worker.running.watcher.CANCEL_GRACE_MS": 100})
    worker = start(pool, *([] if pool.name.startswith("celery") else ["--shutdown-timeout=0"]))

    rye, spelt = enqueue(pool, "rye", "meet"), enqueue(pool, "spelt", "meet")
    assert first_log(rye) == ["rye begins", "rye ends"]
    assert first_log(spelt) == ["spelt begins", "spelt ends"]

    assert first_log(enqueue(pool, "bun", "succeed")) == ["bun begins", "bun ends"]

    flood = first_log(enqueue(pool, "loaf", "flood"))
    assert [*flood[:2], *flood[-2:]] == ["loaf begins", "loaf 0", "loaf 999", "loaf ends"]

    assert first_log(enqueue(pool, "slow", "hang", timeout=0.5))[0] == "slow begins"

    if not pool.name.startswith("celery"):  # its warm shutdown waits for the task
        interrupted = begun(pool, "late", "hang")
        worker.terminate()
        assert first_log(interrupted) == ["late begins"]
        assert Message.objects.get(pk=interrupted.pk).error_class == "Interrupted"


@pools("processes", rarely=["children", "celery prefork"])
def test_lines_outlive_the_process_of_their_attempt(pool, shared_clock):
    start(pool)

    assert first_log(enqueue(pool, "rye", "crash")) == ["rye begins"]

    stuck = begun(pool, "spelt", "hold the GIL", timeout=TIMEOUT)
    assert first_log(stuck, meanwhile=lambda: shared_clock.advance(1)) == ["spelt begins"]
    assert Message.objects.get(pk=stuck.pk).error_class == "TimeoutError"

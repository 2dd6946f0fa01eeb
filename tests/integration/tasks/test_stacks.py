"""A real worker stores where its tasks are, and which tasks it lacks."""

import re

import pytest

from django_mqlite.models import Message, MetaEntry
from tests.integration.mqlite_command.calls import mqlite
from tests.support.task_runs import enqueue_call
from tests.support.waiting import wait_until
from tests.support.worker_app.tasks import double, linger

from .test_worker import workers_database  # noqa: F401 - a fixture


def functions_in(text):
    return re.findall(r'worker_app/\w+\.py", line \d+, in (\w+)', text)


@pytest.mark.parametrize(
    ("how", "options", "functions"),
    [
        ("", [], ["double", "wait_for"]),
        ("", ["--pool=processes", "--processes=1"], ["double", "wait_for"]),
        ("await", [], ["linger", "poll_for"]),
        ("sync_to_async", [], ["linger", "wait_for"]),
        ("block the loop", [], ["linger", "wait_for"]),
    ],
)
def test_why_shows_the_stack_without_variables(database, set_constants, how, options, functions):
    set_constants(
        {"worker.upkeep.registry.WRITE_INTERVAL": 0.05, "worker.running.stacks.MIN_RUN_MS": 0}
    )
    signal = database.file("go-on")
    result = linger.enqueue(how, signal) if how else double.enqueue(21, wait=signal)
    worker = database.start(*options)

    def sampled():
        text = mqlite("why", result.id)
        return text if functions_in(text)[:2] == functions else None

    text = wait_until(sampled, "the stack")
    database.go_on()
    result.wait(30)
    worker.terminate()

    assert text.splitlines()[2].endswith(f"in {functions[0]}")
    assert "go-on" not in text
    assert (result.status, result.attempts) == ("SUCCESSFUL", 1)
    assert worker.ended_well()
    assert not MetaEntry.objects.filter(key__startswith="stacks:").exists()


def test_health_names_a_task_that_the_worker_lacks(database):
    message = enqueue_call("elsewhere.tasks.gone", queue="default")

    database.start()

    warning = f"WARNING: #{message.pk} (elsewhere.tasks.gone) was postponed, because worker"
    wait_until(lambda: warning in mqlite("health"), "the warning")
    assert not Message.objects.get().errors

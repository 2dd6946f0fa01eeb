"""A traceback begins at the task, both in the log and where it is stored."""

import re

import pytest

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.task_backend import runner

pytestmark = pytest.mark.django_db(transaction=True)


def look_up():
    return {}["total"]


@task
def plain():
    look_up()


@task
async def coroutine():
    look_up()


@task(atomic=True)
def atomic():
    look_up()


def functions(traceback):
    return re.findall(r'File ".*", line \d+, in (\w+)', traceback)


@pytest.mark.parametrize("attempts", [1, 2], ids=["failed", "retried"])
@pytest.mark.parametrize("failing", [plain, coroutine, atomic], ids=lambda failing: failing.name)
def test_traceback_begins_at_the_task(tasks_queue, run_all, caplog, failing, attempts):
    failing.using(max_attempts=attempts).enqueue()

    run_all()

    assert functions(Message.objects.get().errors[0]["traceback"]) == [failing.name, "look_up"]
    assert functions(caplog.text) == [failing.name, "look_up"] * attempts


def test_bug_in_the_worker_keeps_its_frames(tasks_queue, run_all, monkeypatch):
    plain.using(max_attempts=1).enqueue()
    monkeypatch.setattr(runner, "shared_backend", None)

    run_all()

    assert functions(Message.objects.get().errors[0]["traceback"])[-2:] == ["run", "of"]

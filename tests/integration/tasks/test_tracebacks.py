"""A traceback begins at the task, both in the log and where it is stored."""

import re
import sys

import pytest

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.task_backend import runner
from django_mqlite.testing import drain

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _one_framework(monkeypatch):
    # Other tests also import that package.
    monkeypatch.delitem(sys.modules, "django_tasks.signals", raising=False)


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


@task(takes_context=True, timeout=60, max_attempts=1)
def late(context, raises):
    context.message.delivery.timer.restart(-1)
    context.message.delivery.code.mark_cut_short()
    if raises:
        look_up()


@task
def return_object():
    return object()


def functions(traceback):
    return re.findall(r'File ".*", line \d+, in (\w+)', traceback)


@pytest.mark.parametrize("attempts", [1, 2], ids=["failed", "retried"])
@pytest.mark.parametrize("failing", [plain, coroutine, atomic], ids=lambda failing: failing.name)
def test_traceback_begins_at_the_task(tasks_queue, run_all, caplog, failing, attempts):
    failing.using(max_attempts=attempts).enqueue()

    run_all()

    assert functions(Message.objects.get().errors[0]["traceback"]) == [failing.name, "look_up"]
    assert functions(caplog.text) == [failing.name, "look_up"] * attempts


@pytest.mark.parametrize(
    ("failing", "args", "expected"),
    [(late, [True], ["late", "look_up"]), (late, [False], []), (return_object, [], [])],
    ids=["raises late", "returns late", "returns an object"],
)
def test_refusal_by_the_worker_has_only_frames_of_the_task(
    tasks_queue, run_all, caplog, failing, args, expected
):
    failing.enqueue(*args)

    run_all()

    assert functions(Message.objects.get().errors[0]["traceback"]) == expected
    assert functions(caplog.text) == expected


def test_error_from_drain_continues_at_the_task(tasks_queue):
    plain.enqueue()

    with pytest.raises(KeyError) as caught:
        drain("default", raise_errors=True)

    assert [entry.name for entry in caught.traceback[1:]] == ["drain", "plain", "look_up"]


def test_bug_in_the_worker_keeps_its_frames(tasks_queue, run_all, monkeypatch):
    plain.using(max_attempts=1).enqueue()
    monkeypatch.setattr(runner, "shared_backend", None)

    run_all()

    assert functions(Message.objects.get().errors[0]["traceback"])[-2:] == ["attempt", "_prepare"]

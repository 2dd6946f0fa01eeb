"""Apps that use the package django-tasks work with the backend."""

import pickle

import django_tasks
import pytest
from asgiref.sync import async_to_sync
from django.tasks.exceptions import TaskException
from django_tasks import exceptions, signals

from . import calls

pytestmark = [pytest.mark.django_db, pytest.mark.sample]


@django_tasks.task()
def of_the_package():
    return "done"


@pytest.mark.parametrize("task", [of_the_package, calls.note_async], ids=["thread", "coroutine"])
def test_signals_of_the_package_are_sent_once(tasks_queue, run_all, commit, sent, task):
    names = {getattr(signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}
    received = []

    def receive(signal, task_result, **kwargs):
        received.append((names[signal], task_result.status))

    for signal in names:
        signal.connect(receive)  # weakly, so only for this test
    with commit():
        task.enqueue()
    run_all()

    status = django_tasks.TaskResultStatus
    assert received == [
        ("enqueued", status.READY),
        ("started", status.RUNNING),
        ("finished", status.SUCCESSFUL),
    ]
    assert [name for name, *_ in sent] == ["task_enqueued", "task_started", "task_finished"]


@pytest.mark.parametrize(
    ("action", "error"),
    [
        (lambda: of_the_package.get_result("missing"), exceptions.TaskResultDoesNotExist),
        (lambda: of_the_package.get_result(calls.bare.enqueue().id), exceptions.TaskResultMismatch),
        (
            lambda: async_to_sync(of_the_package.aget_result)(calls.bare.enqueue().id),
            exceptions.TaskResultMismatch,
        ),
        (lambda: of_the_package.using(priority=1_000), exceptions.InvalidTaskError),
        (lambda: of_the_package.using(queue_name="missing"), exceptions.InvalidTaskError),
        (lambda: of_the_package.using(max_attempts=0), exceptions.InvalidTaskError),
    ],
    ids=["missing", "mismatch", "async mismatch", "priority", "queue", "option"],
)
def test_exception_matches_in_the_package_and_the_framework(tasks_queue, set_tasks, action, error):
    set_tasks(QUEUES=["default"])

    with pytest.raises(error) as raised:
        action()

    assert isinstance(raised.value, TaskException)
    assert pickle.loads(pickle.dumps(raised.value)).args == raised.value.args

"""A rolling deployment: tasks that this code does not have, and messages that are not tasks."""

import sys
import threading
from datetime import timedelta
from importlib import import_module
from types import ModuleType

import pytest
from django.tasks import task, task_backends
from django.tasks.exceptions import TaskResultMismatch

from django_mqlite.extensions import extensions
from django_mqlite.handlers.retries import MAX_POSTPONEMENTS
from django_mqlite.message import TASK
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import UnknownTask, task_options
from django_mqlite.task_backend.from_messages import lacks_task, registered_task
from django_mqlite.testing import drain
from tests.support.operations import claim_one
from tests.support.subsets import short_and_long
from tests.support.waiting import PATIENCE, wait_until

from . import calls

pytestmark = pytest.mark.django_db

HERE = "tests.integration.tasks"
DUMMY = "django.tasks.backends.dummy.DummyBackend"
BACKEND = task_backends["default"]


@pytest.fixture(params=short_and_long(2, MAX_POSTPONEMENTS))
def postponements(request, monkeypatch):
    """The number of times that a call is postponed before its attempts count."""
    monkeypatch.setattr("django_mqlite.handlers.retries.MAX_POSTPONEMENTS", request.param)
    return request.param


def join_signal_threads():
    """Wait for the threads that send task_finished if the task's module is not yet imported."""
    for thread in threading.enumerate():
        if thread.name == "mqlite-task-finished":
            thread.join(PATIENCE)


def enqueue(path, *, body=None, **options):
    """Enqueue a call like a program with other code."""
    options = {"message_id": "7", "properties": {"backend": "default"}, **options}
    data = {"args": [], "kwargs": {}} if body is None else body
    return Message.objects.enqueue("default", data, content_type=TASK, subject=path, **options)


@pytest.mark.parametrize(
    "path",
    [
        "no.such.module",
        f"{HERE}.calls.no_such_task",
        f"{HERE}.calls.not_a_task",
        f"{HERE}.broken.anything",
        f"{HERE}.leaving.anything",
        f"{HERE}.ending.anything",
        "os.abort",
        "builtins.exec",
        "nodots",
        f"{HERE}.calls.note.func",
        f"{HERE}.calls.meaning_of_life.enqueue",
        "..",
        "é\n",
    ],
)
def test_unknown_task_is_not_run_but_retried_and_dead_lettered(
    tasks_queue, run_all, postponements, path
):
    message = enqueue(path, max_attempts=3)

    assert run_all() == postponements + 3

    dead = DeadLetter.objects.get(pk=message.pk)
    assert dead.dead_letter_reason == "MaxDeliveryCountExceeded"
    assert [error["class"] for error in dead.errors] == [
        "django_mqlite.task_backend.compat.UnknownTask"
    ] * 3
    assert f"There is no task {path!r} in this code" in dead.errors[0]["message"]
    assert calls.seen == []


def test_unknown_task_runs_after_a_deployment_adds_the_task(
    tasks_queue, run_once, run_all, monkeypatch
):
    enqueue(f"{HERE}.calls.new_name")
    run_once()
    monkeypatch.setattr(calls, "new_name", calls.meaning_of_life, raising=False)
    run_all()

    assert Message.objects.get().result == 42


@task()
@task_options(retry_on=ConnectionError, give_up_on=Exception)
def old_version(): ...


@task()
@task_options(atomic=True)
def old_atomic_version(): ...


@task()
async def old_async_version(): ...


@pytest.mark.rule("18.5")
@pytest.mark.usefixtures("tasks_queue")
@pytest.mark.parametrize("name", ["new", "old_version", "old_atomic_version", "old_async_version"])
def test_delivery_that_cannot_start_its_task_does_not_count(
    run_once, clock, sent, monkeypatch, caplog, commit, name
):
    call = {"args": [], "kwargs": {"new_argument": 1}}
    enqueue(f"{__name__}.{name}", body=call, max_attempts=1)

    with commit():
        run_once()

    message = Message.objects.get()
    assert (message.state, message.delivery_count, message.errors) == ("scheduled", 0, [])
    assert sent == []
    assert "will be retried after attempt 1: UnknownTask" in caplog.text
    assert f"no task {message.subject!r}" in caplog.text
    monkeypatch.setitem(globals(), name, calls.note)
    clock.advance(1)
    run_once()
    assert Message.objects.get().state == "completed"


@pytest.mark.rule("18.5")
@pytest.mark.parametrize("content_type", [TASK, None], ids=["task", "message without a handler"])
def test_deliveries_that_cannot_start_count_after_an_hour(
    tasks_queue, run_all, clock, content_type
):
    began = clock.now
    Message.objects.enqueue("default", {}, content_type=content_type, max_attempts=1)

    run_all()

    assert timedelta(hours=1) < DeadLetter.objects.get().finished_at - began < timedelta(minutes=70)


@pytest.mark.rule("18.5")
def test_unknown_task_that_a_running_task_raises_counts(tasks_queue, perform):
    def call_a_missing_task():
        raise UnknownTask("other.task", "it was removed")

    result = perform(call_a_missing_task, max_attempts=1)

    assert (result.status, Message.objects.get().uncounted_retries) == ("FAILED", 0)


OUTSIDE = {"properties": {"origin": "http"}, "max_attempts": 1}


@pytest.mark.rule("20.6")
@pytest.mark.parametrize("path", ["not_imported.anything", "lazy_package.not_imported"])
def test_task_from_outside_imports_no_module(
    tasks_queue, run_all, commit, monkeypatch, tmp_path, path
):
    (tmp_path / "not_imported.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    lazy = ModuleType("lazy_package")
    lazy.__getattr__ = import_module
    monkeypatch.setitem(sys.modules, "lazy_package", lazy)
    enqueue(path, **OUTSIDE)

    with commit():
        run_all()
    join_signal_threads()

    assert "sent over HTTP" in BACKEND.get_result("7").errors[0].traceback
    assert "not_imported" not in sys.modules


@pytest.mark.rule("20.6")
@pytest.mark.parametrize(
    ("queue", "state"), [("default", "completed"), ("orders", "dead_lettered")]
)
def test_task_from_outside_runs_only_in_its_own_queue(clock, make_queue, set_tasks, queue, state):
    set_tasks(QUEUES=["default", "orders"])
    make_queue(queue)
    call, path = {"args": [], "kwargs": {}}, f"{HERE}.calls.note"
    Message.objects.enqueue(queue, call, content_type=TASK, subject=path, **OUTSIDE)

    drain(queue)

    assert Message.objects.get().state == state
    assert bool(calls.seen) == (queue == "default")


@pytest.mark.parametrize("path", ["no.such.task", f"{HERE}.calls.no_such_task"])
def test_failed_result_of_unknown_task_can_be_read(tasks_queue, run_all, path):
    enqueue(path, max_attempts=2)
    run_all()

    result = BACKEND.get_result("7")
    result.refresh()

    assert (result.status, result.task.module_path) == ("FAILED", path)
    assert [error.exception_class for error in result.errors] == [UnknownTask] * 2
    assert f"There is no task {path!r}" in result.errors[0].traceback
    with pytest.raises(UnknownTask, match="There is no task"):
        result.task.func()


def test_waiting_result_of_unknown_task_can_be_read(tasks_queue):
    enqueue("no.such.task", priority=3, properties={"options": '{"max_attempts": 2}'})

    result = BACKEND.get_result("7")

    assert (result.status, result.errors) == ("READY", [])
    assert (result.task.name, result.task.priority, result.task.max_attempts) == ("task", 3, 2)
    with pytest.raises(TaskResultMismatch):
        calls.note.get_result("7")


@pytest.mark.parametrize(
    "entry", [{"QUEUES": ["mails"]}, {"BACKEND": DUMMY}, None], ids=["queue", "backend", "entry"]
)
def test_result_of_task_that_settings_no_longer_allow_can_be_read(
    tasks_queue, settings, set_tasks, entry
):
    enqueue(f"{HERE}.calls.note", properties={"backend": "other"})
    set_tasks({"other": {**settings.TASKS["default"], **entry}} if entry else {})

    result = calls.note.get_result("7")

    assert (result.status, result.task.func) == ("READY", calls.note.func)


@pytest.mark.parametrize(
    ("backend", "entries", "message"),
    [
        ("elsewhere", {}, "its backend 'elsewhere' is not in TASKS"),
        ("other", {}, "its backend 'other' is no longer MqliteBackend"),
        ("default", {"OPTIONS": {"RESULT_TTL": "a week"}}, "RESULT_TTL"),
        ("default", {"QUEUES": ["mails"]}, "Queue 'default' is not valid for backend"),
    ],
    ids=["missing backend", "other backend", "invalid option", "missing queue"],
)
def test_task_that_settings_no_longer_allow_fails_without_running(
    tasks_queue, run_all, set_tasks, postponements, backend, entries, message
):
    enqueue(f"{HERE}.calls.note", properties={"backend": backend}, max_attempts=1)
    set_tasks({"other": {"BACKEND": DUMMY}}, **entries)
    run_all()

    (error,) = DeadLetter.objects.get().errors
    assert message in error["message"]
    assert calls.seen == []


@pytest.mark.parametrize(
    "body", [b"", b"{", b"[]", b"\xff", b'{"args": 1, "kwargs": {}}', b'{"args": []}', b"null"]
)
def test_body_that_is_not_a_call_is_retried_and_dead_lettered(
    tasks_queue, run_all, postponements, body
):
    enqueue(f"{HERE}.calls.note", body=body, max_attempts=2)

    assert run_all() == postponements + 2

    (error, _) = DeadLetter.objects.get().errors
    assert error["class"] == "django_mqlite.task_facts.NotATask"


def test_end_of_unknown_task_is_logged_and_sends_no_signal(tasks_queue, run_all, caplog, sent):
    enqueue("no.such.task", max_attempts=1)
    run_all()
    join_signal_threads()

    assert "task_finished is not sent" in caplog.text
    assert sent == []


def test_dead_letter_does_not_wait_for_the_import_of_its_task(
    tasks_queue, commit, monkeypatch, tmp_path
):
    began, go_on = tmp_path / "began", tmp_path / "go-on"
    (tmp_path / "slow_import.py").write_text(
        f"""
import pathlib, time
pathlib.Path({str(began)!r}).touch()
while not pathlib.Path({str(go_on)!r}).exists():
    time.sleep(0.01)
"""
    )
    monkeypatch.syspath_prepend(tmp_path)
    enqueue("slow_import.anything")

    with commit():
        claim_one("default").reject("Broken")

    wait_until(began.exists, "another thread to import it")
    go_on.touch()
    join_signal_threads()


def test_ctrl_c_during_an_import_is_not_an_unknown_task(tmp_path, monkeypatch):
    (tmp_path / "interrupted.py").write_text("raise KeyboardInterrupt")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(KeyboardInterrupt):
        registered_task("interrupted.anything")


def test_task_of_a_lazy_module_is_not_reported_as_missing(monkeypatch):
    monkeypatch.setitem(sys.modules, "lazy", module := ModuleType("lazy"))
    assert lacks_task("lazy.note")

    module.__getattr__ = lambda name: getattr(calls, name)

    assert not lacks_task("lazy.note")


def test_part_of_a_workflow_waits_for_a_worker_with_the_app(tasks_queue, run_once, monkeypatch):
    monkeypatch.delitem(extensions, "mqlite_workflows", raising=False)
    enqueue(calls.note.module_path, properties={WORKFLOW_ROLE: "run"})

    run_once()

    assert Message.objects.values_list("state", "delivery_count").get() == ("scheduled", 0)
    assert calls.seen == []

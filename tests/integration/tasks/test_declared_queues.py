"""A queue in MQLITE["QUEUES"] is valid for tasks, and served, without being listed in TASKS."""

import sys
from types import ModuleType

import pytest
from django.tasks.exceptions import InvalidTask

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.queue.workers import registered_workers
from django_mqlite.testing import drain
from django_mqlite.worker.claiming.startup import NotReady, dormant_queues, served_queues
from django_mqlite.worker.options import QueueSelection, WorkerOptions
from django_mqlite.worker.processes.process import run_worker_process
from django_mqlite.worker.shutdown import Shutdown

from . import calls

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def project(settings, monkeypatch):
    """The queues "mail" and "java" are declared, and the task module is empty."""
    module = ModuleType("tasks_of_the_project")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    settings.TASKS = {"default": {"BACKEND": settings.TASKS["default"]["BACKEND"]}}
    settings.MQLITE = {"QUEUES": {"mail": {}, "java": {}}, "TASK_MODULES": [module.__name__]}
    Queue.objects.sync()
    return module


def work(*included):
    queues = served_queues("default", {}, included, ())
    standby = dormant_queues("default", {}, QueueSelection(included or ("*",), ()))
    options = WorkerOptions(using="default", queues=queues, dormant_queues=standby, burst=True)
    run_worker_process(options, {}, Shutdown())


def test_undeclared_queue_is_refused_with_a_suggestion():
    with pytest.raises(InvalidTask, match=r"'mails' is not valid.*Did you mean 'mail'\? Declare"):
        calls.note.using(queue_name="mails")


def test_declared_queue_keeps_the_other_rules_of_the_framework():
    with pytest.raises(InvalidTask, match="priority must be"):
        calls.note.using(queue_name="mail", priority=101)


def test_queue_of_a_known_task_is_served_from_the_start(project, monkeypatch):
    project.note = calls.note.using(queue_name="mail")
    monkeypatch.setattr(calls, "note", project.note)

    assert served_queues("default", {}, (), ()) == ("default", "mail")


def test_named_queue_is_served_only_for_tasks(monkeypatch):
    monkeypatch.setattr(calls, "action", lambda: enqueue("java", "for an HTTP client").pk)
    calls.perform.using(queue_name="mail").enqueue()

    work("java", "mail")

    foreign = Message.objects.get(queue="java")
    assert (foreign.state, foreign.uncounted_retries) == ("active", 0)
    with pytest.raises(NotReady, match="'java' has no handler"):
        work("java")


@pytest.mark.parametrize("run", [work, drain])
def test_queue_of_a_call_is_served_but_not_that_of_another_consumer(run, monkeypatch):
    foreign = enqueue("java", "for an HTTP client")
    monkeypatch.setattr(calls, "action", lambda: calls.note.using(queue_name="mail").enqueue(7).id)
    calls.perform.enqueue()

    run()

    assert calls.seen == [((7,), {})]
    assert Message.objects.filter(pk=foreign.pk, state="active", uncounted_retries=0).exists()


def test_why_blames_a_missing_handler_only_for_a_plain_message():
    ids = [calls.note.using(queue_name="mail").enqueue().id, enqueue("java", 1).id]

    assert [Message.objects.explain(id).code for id in ids] == ["no_worker", "no_handler"]


def test_worker_registers_for_a_queue_that_it_adds(monkeypatch):
    monkeypatch.setattr(calls, "action", lambda: list(registered_workers("default")[0].queues))
    result = calls.perform.using(queue_name="mail").enqueue()

    work()

    result.refresh()
    assert result.return_value == ["default", "mail"]


@pytest.mark.parametrize(
    ("included", "excluded", "expected"),
    [
        ([], [], ("java", "mail")),
        (["default"], [], ()),
        (["default", "*"], ["j*"], ("mail",)),
        ([], ["mail"], ("java",)),
    ],
)
def test_dormant_queues_follow_the_command_line(included, excluded, expected):
    assert dormant_queues("default", {}, QueueSelection(included or ("*",), excluded)) == expected

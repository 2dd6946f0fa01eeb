"""A newcomer's first mistakes get errors and logs that show the way out."""

import io
import re
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest
from django import forms
from django.contrib.auth.models import AnonymousUser, User
from django.core.files.uploadedfile import SimpleUploadedFile
from django.http import HttpRequest
from django.template import Context, Engine
from django.utils.functional import SimpleLazyObject

from django_mqlite import enqueue, task
from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.worker.claiming.startup import NotReady, served_queues
from django_mqlite.worker.inline.worker import claim, deliver
from tests.neighbors.conftest import project  # noqa: F401 - a fixture

from . import calls


@task
def confirm(order_id):
    pass


@task(takes_context=True)
def report(context):
    return context.message.properties


def test_call_of_a_task_names_enqueue():
    with pytest.raises(TypeError, match=r"use confirm\.enqueue\(…\).*confirm\.call\(…\)"):
        confirm(1)
    with pytest.raises(TypeError, match="@task takes a function"):
        task(confirm)

    assert Engine().from_string("{{ task.name }}").render(Context({"task": confirm})) == "confirm"


@pytest.mark.parametrize("name", ["delay", "apply_async"])
def test_method_of_celery_names_enqueue(name):
    with pytest.raises(AttributeError, match=rf"no {name}\(\): use confirm\.enqueue"):
        getattr(confirm, name)(1)

    assert not hasattr(confirm, name)
    assert not hasattr(confirm, "anything")


@pytest.mark.parametrize("option", ["run_after", "countdown", "priority"])
def test_option_among_the_arguments_names_using(option):
    with pytest.raises(TypeError, match=rf"argument '{option}'; pass options to using\(\)"):
        confirm.enqueue(1, **{option: 5})


VALUES = {
    "upload": (lambda: SimpleUploadedFile("a.csv", b"1"), "default_storage.save()"),
    "file": (io.BytesIO, "default_storage.save()"),
    "path": (Path, "pass str(…)"),
    "request": (HttpRequest, "request.user.pk"),
    "manager": (lambda: User.objects, "pass the primary keys"),
    "form": (forms.Form, ".cleaned_data"),
    "lazy user": (lambda: SimpleLazyObject(lambda: User(pk=1)), "pass .pk and load"),
    "anonymous user": (lambda: SimpleLazyObject(AnonymousUser), "None for an anonymous user"),
    "generator": (lambda: (n for n in [1]), "pass list(…)"),
}


@pytest.mark.parametrize(("value", "advice"), VALUES.values(), ids=VALUES)
def test_unsupported_value_gets_advice(tasks_queue, value, advice):
    with pytest.raises(TypeError, match=re.escape(advice)):
        calls.note.enqueue(value())
    with pytest.raises(TypeError, match=re.escape(advice)):
        enqueue("default", {"value": value()})


def test_worker_before_migrate_is_not_advised_to_write_a_handler(db, set_tasks):
    set_tasks(QUEUES=["default"])

    with pytest.raises(NotReady, match=r"the database lacks .*'default'.*manage.py migrate"):
        served_queues("default", {}, [], [])


def test_task_enqueued_by_hand_is_scheduled_for_its_due_time(tasks_queue, clock, finish):
    now = finish(report)
    run_after = now.enqueued_at.astimezone(timezone(timedelta(hours=2))) - timedelta(days=1)
    earlier = finish(report.using(run_after=run_after))

    assert now.return_value["scheduled_for"] == now.enqueued_at.astimezone(UTC).isoformat()
    assert earlier.return_value["scheduled_for"] == run_after.astimezone(UTC).isoformat()
    assert "schedule" not in now.return_value


def test_only_a_scheduled_handler_gets_scheduled_for(clock, make_queue, settings):
    schedules = {"nightly": {"queue": "reports", "every": "1h"}}
    settings.MQLITE = {"SCHEDULES": schedules}
    seen = []

    def run(queue, **options):
        enqueue(queue, 1, **options)
        handler = Handler(queue=queue, function=lambda message: seen.append(message.properties))
        deliver(claim(queue, "default", worker="test")[0], {queue: handler}, "default")

    make_queue("reports", retain_completed=60)
    make_queue("jobs")
    run("reports")
    run("reports", properties={"scheduled_for": "a tick"})
    run("jobs")

    enqueued_at = Message.objects.earliest("pk").enqueued_at
    assert datetime.fromisoformat(seen[0]["scheduled_for"]) == enqueued_at
    assert seen[1:] == [{"scheduled_for": "a tick"}, None]


SETTINGS = """
import os
DATABASES = {{"default": {database!r}}}
INSTALLED_APPS += ["django_mqlite", "mysite"]
MQLITE = {{"QUEUES": {{"default": {{"max_attempts": 3, "backoff_base": 0}}}}}}
SILENCED_SYSTEM_CHECKS = ["mqlite.W001"]
"""

TASKS = """
import logging, time
from django_mqlite import task

@task
def confirm(order_id):
    logging.getLogger("shop").warning("confirming")
    return {}["total"]

@task(takes_context=True)
def discarded(context):
    context.task_result.discard()
    while not context.should_stop:
        time.sleep(0.01)
"""

HANDLERS = """
from django_mqlite import handler

@handler("default")
def handle(message):
    return {}["address"]
"""

ENQUEUE = """
from django_mqlite import enqueue
from mysite.tasks import confirm, discarded
confirm.enqueue("a secret"), enqueue("default", "a secret"), discarded.enqueue()
"""

BACKEND = 'TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}'


@pytest.fixture
def site(project):  # noqa: F811
    project.run("-m", "django", "startproject", "mysite", ".")
    project.append("mysite/settings.py", SETTINGS.format(database=project.database))
    return project


@pytest.mark.any_database
def test_project_without_tasks_setting_is_shown_the_setting(site):
    assert "W046" not in site.run("manage.py", "migrate")
    site.append("mysite/tasks.py", TASKS)

    with site.running("manage.py", "runworker") as worker:
        assert worker.exit_code() == 1

    warning, refusal = worker.output.split("CommandError")
    assert "(mqlite.W046) TASKS is not set, so enqueue() runs mysite.tasks.confirm" in warning
    assert BACKEND in refusal
    choice = {"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}}
    site.append("mysite/settings.py", f"TASKS = {choice}\n")
    assert "W046" not in site.run("manage.py", "check")


@pytest.mark.any_database
def test_backend_is_checked_once(site):
    site.append("mysite/settings.py", f"{BACKEND}\nTASKS['default']['OPTIONS'] = {{'EGER': 1}}\n")

    with site.running("manage.py", "check") as check:
        assert check.exit_code() == 1

    assert check.output.count("(mqlite.E005)") == 1


@pytest.mark.any_database
@pytest.mark.parametrize(
    ("debug", "options"), [(True, ["--max-messages=7"]), (False, ["--burst", "--pool=processes"])]
)
def test_new_project_logs_first_and_last_traceback_in_one_format(site, debug, options):
    site.append("mysite/settings.py", f"{BACKEND}\nDEBUG = {debug}\n")
    site.append("mysite/tasks.py", TASKS)
    site.append("mysite/handlers.py", HANDLERS)
    site.run("manage.py", "migrate")
    site.run("manage.py", "shell", "-c", ENQUEUE)

    output = site.run("manage.py", "runworker", "--processes=1", *options)

    lines = output.splitlines()
    errors = ["KeyError: 'total'", "KeyError: 'address'"]
    assert [lines.count(error) for error in errors] == [2, 2]
    assert len(re.findall("WARNING message .* will be delivered again: KeyError", output)) == 2
    assert re.findall(r"WARNING task .* retried after attempt (.): KeyError", output) == ["1", "2"]
    records = [line for line in lines if not re.match(r" |Traceback|KeyError|django_mq", line)]
    assert [line for line in records if not re.match(r"[\d-]+ [\d:,]+ [A-Z]+ ", line)] == []
    assert output.count("was taken from this worker") == 1
    assert ("does not reload" in output) == debug
    assert "secret" not in output

"""The log of a failed task, to which the worker and the tasks framework both write."""

import logging
import sys

import pytest
from django.tasks import signals

from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.worker.upkeep.registry import release_all

from . import calls

pytestmark = pytest.mark.django_db(transaction=True)

HOSTILE = "a\nERROR forged\x1b[2J"
ESCAPED = r"a\nERROR forged\x1b[2J"


def errors(caplog):
    return [record.name for record in caplog.records if record.levelname == "ERROR"]


def assert_escaped(log, beginning):
    assert f"{beginning}{ESCAPED}" in log
    assert "\x1b" not in log
    assert "\nERROR forged" not in log


def test_error_of_a_task_is_escaped(tasks_queue, perform, caplog):
    def fail():
        raise ValueError(HOSTILE)

    caplog.set_level(logging.INFO)
    caplog.handler.setFormatter(logging.Formatter())  # pytest's own would add colors

    perform(fail)

    assert_escaped(caplog.handler.stream.getvalue().partition("state=FAILED")[2], "ValueError: ")


def test_id_of_a_task_is_escaped(tasks_queue, run_all, caplog):
    call = {"args": [], "kwargs": {}}
    path = calls.note.module_path
    Message.objects.enqueue("default", call, content_type=TASK, subject=path, message_id=HOSTILE)
    caplog.set_level(logging.INFO)

    run_all()

    assert_escaped("\n".join(caplog.messages), "Task id=")


@pytest.mark.parametrize(
    "framework", ["same handler", "other handler", "silenced", "filtered", "disconnected"]
)
def test_log_has_the_traceback_of_a_dead_letter_once(
    tasks_queue, perform, caplog, monkeypatch, framework
):
    for name in ("django.tasks", "django_tasks"):
        logger = logging.getLogger(name)
        is_used = logger is signals.logger and framework != "silenced"
        monkeypatch.setattr(logger, "disabled", not is_used)
        if framework == "other handler":
            monkeypatch.setattr(logger, "propagate", False)
            monkeypatch.setattr(logger, "handlers", [logging.NullHandler()])
    if framework == "filtered":
        monkeypatch.setattr(signals.logger, "filters", [lambda record: False])
    if framework == "disconnected":
        monkeypatch.setattr(signals.task_finished, "receivers", [])

    perform(lambda: {}["total"], max_attempts=1)

    assert caplog.text.splitlines().count("KeyError: 'total'") == 1
    assert errors(caplog) == [
        signals.logger.name if framework == "same handler" else "django_mqlite"
    ]


@pytest.mark.parametrize(
    ("path", "body", "logger"),
    [
        (calls.note.module_path, {"args": [], "kwargs": {}}, signals.logger.name),
        (calls.note.module_path, "not a call", "django_mqlite"),
        (f"{calls.__name__}.removed", {"args": [], "kwargs": {}}, "django_mqlite"),
    ],
)
def test_failure_outside_an_attempt_logs_one_error(
    tasks_queue, caplog, monkeypatch, path, body, logger
):
    # Other tests also import that package.
    monkeypatch.delitem(sys.modules, "django_tasks.signals", raising=False)
    message = Message.objects.enqueue(
        "default", body, content_type=TASK, subject=path, max_attempts=1
    )
    Message.objects.claim("default", worker="w1")

    release_all("default", "w1", "its worker process is dead")

    assert errors(caplog) == [logger]
    assert f"task #{message.pk} of default ({path}) has failed: no attempts left" in caplog.text


def test_dead_letter_of_an_unknown_task_has_one_traceback(tasks_queue, run_all, caplog):
    Message.objects.enqueue("default", {"args": [], "kwargs": {}}, content_type=TASK, subject="a.b")

    run_all()

    retries, dead_letter = caplog.text.split("has failed:")
    cause = "ModuleNotFoundError: No module named 'a'"
    assert dead_letter.splitlines().count(cause) == 1
    assert retries.splitlines().count(cause) == 2  # the first postponement, and the first attempt

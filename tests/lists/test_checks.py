"""The system checks of bulk tasks, and of handlers with a `size`."""

import pytest
from django.core.checks import run_checks

from tests.integration.tasks.test_discovery import deploy  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture above

IMPORTS = "from django_mqlite import bulk_task, handler, task\n"


def checks():
    messages = run_checks(tags=["mqlite"], databases=[])
    return [message for message in messages if "index" in message.msg]


def module(decorator):
    return f"{IMPORTS}@{decorator}\ndef index(items): ..."


@pytest.mark.parametrize("decorator", ["bulk_task(queue_name='own')", "handler('own', size=5)"])
@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"ordering_mode": "strict_fifo"}, "is strict_fifo"),
        ({"ordering_mode": "group_fifo"}, "is group_fifo"),
        ({"max_attempts": 1}, "has max_attempts 1"),
    ],
)
def test_queue_without_lists_is_reported(deploy, decorator, options, cause):
    deploy({"store_app/tasks": module(decorator)}, QUEUES={"own": options})

    (warning,) = checks()

    assert warning.id == "mqlite.W061"
    assert warning.msg.startswith("store_app.tasks.index ")
    assert cause in warning.msg


@pytest.mark.parametrize(
    "decorator", ["bulk_task(queue_name='own', max_attempts=2)", "task(queue_name='own')"]
)
def test_queue_with_one_attempt_suits_other_tasks(deploy, decorator):
    deploy({"store_app/tasks": module(decorator)}, QUEUES={"own": {"max_attempts": 1}})

    assert checks() == []


def test_undeclared_queue_of_a_bulk_task_is_not_reported(deploy):
    text = module("bulk_task()").replace("@", "@periodic(every=60, args=[1])\n@")
    deploy({"store_app/tasks": f"from django_mqlite import periodic\n{text}"})

    messages = run_checks(tags=["mqlite"], databases=["default"])

    assert [message for message in messages if "index" in message.msg] == []


def test_bulk_task_outside_the_task_modules_is_reported(deploy):
    deploy({"store_app/jobs": module("bulk_task()")})

    (warning,) = checks()

    assert warning.id == "mqlite.W060"
    assert warning.msg.endswith("enqueue() refuses their calls: store_app.jobs.index.")


def test_bulk_task_that_a_task_module_imports_is_accepted(deploy):
    deploy({"store_app/jobs": module("bulk_task()"), "store_app/tasks": "from .jobs import index"})

    assert checks() == []

"""The commands in a Celery project, django-celery-beat, and Django's tasks beside Celery's."""

import pytest

from tests.support.shop import free_port

pytestmark = pytest.mark.exhaustive


def test_django_celery_beat_is_the_only_sender_of_ticks(project):
    entry = {"task": "tests.neighbors.sums.tasks.note", "args": ["from the settings"]}
    project.install_celery(
        "django_celery_beat",
        "django_celery_results",
        CELERY_RESULT_BACKEND="django-db",
        CELERY_RESULT_EXTENDED=True,
        CELERY_BEAT_SCHEDULE={"from the settings": {**entry, "schedule": 1}},
    )

    with project.running("-m", "celery", "-A", "mysite", "beat", "-S", "django") as beat:
        log = project.visit("celery_project")

    assert "Traceback" not in beat.output + log


def test_commands_work_without_the_setting_tasks(project):
    project.install_celery(
        "django_celery_results",
        CELERY_RESULT_BACKEND="django-db",
        # About the machine's SQLite, and about sums/mixed.py, which only other tests import.
        SILENCED_SYSTEM_CHECKS=["mqlite.W001", "mqlite.W046"],
    )

    assert "no issues" in project.run("manage.py", "check")
    with project.running("manage.py", "rundev", f"127.0.0.1:{free_port()}") as rundev:
        rundev.wait_ready()
        project.play("celery_project:one_task")
        print(project.run("manage.py", "mqlite", "doctor"))
        schedules = project.run("manage.py", "mqlite", "schedules")

    assert "celery.backend_cleanup" in schedules
    assert "Traceback" not in rundev.output


def test_django_tasks_and_celery_tasks_share_a_queue(project):
    project.install_celery(
        TASKS={"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}},
        CELERY_TASK_DEFAULT_QUEUE="default",
        CELERY_IMPORTS=["tests.neighbors.sums.mixed"],
    )

    project.visit("celery_project:both_kinds", "--processes", "2")

"""django-post-office's Celery tasks, with their default settings."""

import pytest

from tests.support.shop import free_port

pytestmark = pytest.mark.exhaustive


def smtp_settings():
    return {"EMAIL_HOST": "127.0.0.1", "EMAIL_PORT": free_port()}


@pytest.fixture
def post_office_settings(project, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(project.directory))  # for its lock file
    backend = "post_office.EmailBackend"
    return {"EMAIL_BACKEND": backend, "POST_OFFICE": {"CELERY_ENABLED": True}, **smtp_settings()}


def test_post_office_delivers_and_rolls_back(project, post_office_settings):
    project.install_celery("post_office", **post_office_settings)

    assert "Traceback" not in project.visit("celery_mail:post_office")


def test_post_office_sends_a_burst_one_task_at_a_time(project, post_office_settings):
    """Its lock file is not safe against tasks that start at the same moment."""
    project.install_celery(
        "post_office",
        CELERY_TASK_ROUTES={"post_office.tasks.*": {"queue": "mail"}},
        MQLITE={"QUEUES": {"mail": {"max_in_flight": 1}}},
        **post_office_settings,
    )

    project.visit("celery_mail:burst")

"""django-celery-email and django-post-office, with their default settings."""

import pytest

from tests.support.shop import free_port

pytestmark = pytest.mark.exhaustive


def smtp_settings():
    return {"EMAIL_HOST": "127.0.0.1", "EMAIL_PORT": free_port()}


def test_celery_email_delivers_rolls_back_and_retries(project):
    backend = "djcelery_email.backends.CeleryEmailBackend"
    project.install_celery("djcelery_email", EMAIL_BACKEND=backend, **smtp_settings())

    project.visit("celery_mail:celery_email")


def test_post_office_delivers_and_rolls_back(project, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(project.directory))  # for its lock file
    project.install_celery(
        "post_office",
        EMAIL_BACKEND="post_office.EmailBackend",
        POST_OFFICE={"CELERY_ENABLED": True},
        **smtp_settings(),
    )

    assert "Traceback" not in project.visit("celery_mail:post_office")

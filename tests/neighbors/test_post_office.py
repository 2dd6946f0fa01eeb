"""django-post-office, whose backend stores each mail for later and returns 0."""

import pytest

from django_mqlite.extensions.mail import MAIL_BACKEND

pytestmark = pytest.mark.exhaustive

POST_OFFICE, LOCMEM = "post_office.EmailBackend", "django.core.mail.backends.locmem.EmailBackend"
SETTINGS = """
INSTALLED_APPS += ["post_office"]
DEBUG, ADMINS = False, ["ops@example.com"]
SERVER_EMAIL = DEFAULT_FROM_EMAIL = "shop@example.com"
MQLITE = {"QUEUES": {"jobs": {}}}
"""
DELIVERY = {"DEFAULT_MAILER": "real"}


def install(project, backend, more=""):
    mailers = {"default": {"BACKEND": backend}, "real": {"BACKEND": LOCMEM}}
    project.install_shop(f"{SETTINGS}MAILERS = {mailers}\n{more}\n")


def test_lasting_problem_is_mailed_once(project):
    install(project, POST_OFFICE)

    project.play("post_office:alert")


def test_alert_that_fails_with_the_priority_now_is_repeated(project):
    install(project, POST_OFFICE, f"POST_OFFICE = {DELIVERY | {'DEFAULT_PRIORITY': 'now'}}")

    project.play("post_office:refused_alert")


def test_queued_mail_arrives_once_and_a_loop_is_reported(project, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(project.directory))  # for its lock file
    install(project, MAIL_BACKEND, f"MQLITE['MAIL_BACKEND'] = {POST_OFFICE!r}")
    assert "mqlite.W045" in project.run("manage.py", "check")

    project.append("mysite/settings.py", f"POST_OFFICE = {DELIVERY}\n")

    assert "mqlite.W045" not in project.run("manage.py", "check")
    project.play("post_office:queued_mail")

"""Wagtail, as `wagtail start` sets it up."""

import pytest

from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.exhaustive

SETTINGS = "mysite/settings/base.py"

FOR_SQLITE = """
DATABASES["default"]["ATOMIC_REQUESTS"] = True
MIDDLEWARE.insert(0, "django_mqlite.middleware.DeferredReadsMiddleware")
"""


@pytest.fixture
def project(project):
    project.run("-m", "wagtail.bin.wagtail", "start", "mysite", ".")
    project.install_queue(SETTINGS)
    if IS_POSTGRESQL:  # for Wagtail's search
        project.append(SETTINGS, 'INSTALLED_APPS += ["django.contrib.postgres"]\n')
    project.run("manage.py", "migrate")
    return project


def test_editor_publishes_uploads_searches_and_deletes(project):
    if not IS_POSTGRESQL:
        project.append(SETTINGS, FOR_SQLITE)

    log = project.visit("wagtail")

    assert "mqlite.W013" not in log
    assert "mqlite.W035" not in log
    assert "mqlite.I001" not in log
    assert "mqlite.W" not in project.run("manage.py", "check")


@pytest.mark.sqlite_only("on PostgreSQL, Wagtail indexes with an upsert")
def test_check_reports_that_uploads_fail_without_atomic_requests(project):
    """If the uploads succeed, Wagtail has fixed its race, and the check can go."""
    project.visit("wagtail:fail_to_upload")

    assert "mqlite.W059" in project.run("manage.py", "check")

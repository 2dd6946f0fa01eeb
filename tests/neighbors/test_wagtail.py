"""Wagtail, as `wagtail start` sets it up."""

import pytest

from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.exhaustive


def test_editor_publishes_uploads_searches_and_deletes(project):
    project.run("-m", "wagtail.bin.wagtail", "start", "mysite", ".")
    project.install_queue("mysite/settings/base.py")
    if IS_POSTGRESQL:  # for Wagtail's search
        project.append("mysite/settings/base.py", 'INSTALLED_APPS += ["django.contrib.postgres"]\n')
    project.run("manage.py", "migrate")

    log = project.visit("wagtail")

    assert "mqlite.W013" not in log
    assert "mqlite.W035" not in log
    assert "mqlite.I001" not in log

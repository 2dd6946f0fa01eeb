"""Django Debug Toolbar, whose SQL panel wraps every cursor of a request."""

import pytest

pytestmark = pytest.mark.exhaustive

SETTINGS = """
INSTALLED_APPS += ["debug_toolbar", "tests.neighbors.shop"]
MIDDLEWARE.insert(0, "debug_toolbar.middleware.DebugToolbarMiddleware")
INTERNAL_IPS = ["127.0.0.1"]
MQLITE = {"QUEUES": {"notes": {}}}
"""
URLS = """
from debug_toolbar.toolbar import debug_toolbar_urls
from tests.neighbors.shop import urls

urlpatterns = urls.urlpatterns + debug_toolbar_urls()
"""


def test_toolbar_records_enqueues_and_admin_pages(project):
    project.run("-m", "django", "startproject", "mysite", ".")
    project.install_queue("mysite/settings.py")
    project.append("mysite/settings.py", SETTINGS)
    project.append("mysite/urls.py", URLS)
    project.make_migrations("shop")
    project.run("manage.py", "migrate")

    log = project.visit("debug_toolbar", "--queues=default")

    assert "Traceback" not in log

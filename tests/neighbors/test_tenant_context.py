"""With django-tenants, tasks that run at once keep their own content types and cache prefix."""

import pytest

from .conftest import CELERY_APP

pytestmark = pytest.mark.postgresql_only("tenants are schemas")

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "tests.neighbors.customers", "django.contrib.contenttypes"]
SHARED_APPS += ["django_mqlite", "django_mqlite.celery"]
TENANT_APPS = ["django.contrib.contenttypes", "tests.neighbors.notes"]
INSTALLED_APPS = [*SHARED_APPS, "tests.neighbors.notes"]
MIDDLEWARE, ROOT_URLCONF = [], None
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
TASKS["default"]["QUEUES"] = ["default", "acme", "globex"]
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
KEYS = {"KEY_FUNCTION": "django_tenants.cache.make_key"}
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", **KEYS},
    "native": {"BACKEND": "tests.neighbors.notes.context.NativeCache", **KEYS},
}
STORAGES = {"default": {"BACKEND": "django_tenants.files.storage.TenantFileSystemStorage"}}
MEDIA_ROOT = BASE_DIR
"""
FURTHER_MIDDLEWARE = """
MQLITE = {"MIDDLEWARE": [
    "tests.neighbors.notes.context.AsyncSafeMiddleware",
    "django_mqlite.middleware.TenantMiddleware",
    "tests.neighbors.notes.context.QueryingMiddleware",
]}
"""
WORKERS = {
    "manage.py runworker": "",
    "manage.py runworker --processes=1 --threads=4": FURTHER_MIDDLEWARE,
    "-m celery -A mysite worker --pool threads -c 4 -Q celery,default,lists -l info": "",
}
"""Each command, and the settings that are added before it starts."""


def test_simultaneous_tasks_see_only_their_own_tenant(project):
    """One test for all ways to run a task, because creating the tenants takes seconds."""
    project.run("-m", "django", "startproject", "mysite", ".")
    project.install_queue("mysite/settings.py")
    project.append("mysite/settings.py", SETTINGS)
    project.append("mysite/celery.py", CELERY_APP)
    project.append("mysite/__init__.py", "from .celery import app as celery_app\n")
    project.make_migrations("notes", "customers")
    project.run("manage.py", "migrate_schemas", "--shared")
    project.play("tenant_context:create_tenants")

    for command, more in WORKERS.items():
        project.append("mysite/settings.py", more)
        with project.running(*command.split()) as worker:
            worker.wait_ready()
            project.play("tenant_context:beside_worker")
    project.play("tenant_context:without_worker")

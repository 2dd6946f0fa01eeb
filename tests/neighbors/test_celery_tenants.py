"""Celery's results with django-tenants, with and without tenant-schemas-celery."""

import pytest

from .conftest import CELERY_APP

pytestmark = [pytest.mark.exhaustive, pytest.mark.postgresql_only("tenants are schemas")]

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "tests.neighbors.customers", *INSTALLED_APPS]
SHARED_APPS += ["django_mqlite.celery", "tests.neighbors.reports"]
TENANT_APPS = ["tests.neighbors.shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
"""

IMPORTS = {
    "celery": "from celery import Celery",
    "tenant-schemas-celery": "from tenant_schemas_celery.app import CeleryApp as Celery",
}


@pytest.mark.parametrize("package", IMPORTS)
def test_tenants_with_the_same_ids_have_their_own_results(project, package):
    project.run("-m", "django", "startproject", "mysite", ".")
    project.install_queue("mysite/settings.py")
    project.append("mysite/settings.py", SETTINGS)
    project.append("mysite/celery.py", CELERY_APP.replace(IMPORTS["celery"], IMPORTS[package]))
    project.append("mysite/__init__.py", "from .celery import app as celery_app\n")
    project.make_migrations("shop", "customers")
    project.run("manage.py", "migrate_schemas", "--shared")

    project.visit("celery_tenants", "--threads=2")

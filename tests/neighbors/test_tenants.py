"""django-tenants, with the queue in the shared schema and no middleware in the settings."""

import pytest

pytestmark = pytest.mark.postgresql_only("tenants are schemas")

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "tests.neighbors.customers", *INSTALLED_APPS]
SHARED_APPS += ["django_mqlite.workflows"]
TENANT_APPS = ["tests.neighbors.shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
MIDDLEWARE.insert(0, "django_tenants.middleware.main.TenantMainMiddleware")
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
ALLOWED_HOSTS = [".localhost"]
ROOT_URLCONF = "tests.neighbors.shop.urls"
MAILERS["default"] = {"BACKEND": "django_mqlite.mail.EmailBackend"}
MQLITE = {
    "MAIL_BACKEND": "tests.neighbors.shop.mail.OrderBackend",
    "QUEUES": {"default": {"dedup_window": 3600}},
    "SCHEDULES": {"where": {"every": 1, "task": "tests.neighbors.shop.tasks.current_schema"}},
}
"""


COPY_FROM_0_8_0 = """
from django.db import connection
from django_tenants.utils import schema_context, schema_exists

from django_mqlite import Reject


class TenantMiddleware:
    separates_unique_keys = True  # two tenants' calls are never duplicates

    def on_enqueue(self, message):
        return {"schema": connection.schema_name}

    def around_delivery(self, message):
        schema = (message.properties or {}).get("schema", "public")
        if not schema_exists(schema):
            raise Reject("UnknownTenant", schema)
        return schema_context(schema)
"""


@pytest.mark.parametrize(
    "more",
    [
        "",
        pytest.param("TENANT_LIMIT_SET_CALLS = True", marks=pytest.mark.exhaustive),
        pytest.param(
            'MQLITE["MIDDLEWARE"] = ["mysite.own.TenantMiddleware"]', marks=pytest.mark.exhaustive
        ),
    ],
    ids=["default", "TENANT_LIMIT_SET_CALLS", "own copy"],
)
def test_task_runs_in_the_schema_of_its_request(project, more):
    project.run("-m", "django", "startproject", "mysite", ".")
    project.install_queue("mysite/settings.py")
    project.append("mysite/settings.py", f"{SETTINGS}{more}\n")
    project.append("mysite/own.py", COPY_FROM_0_8_0)
    project.make_migrations("shop", "customers")
    project.run("manage.py", "migrate_schemas", "--shared")

    log = project.visit("tenants", "--threads=2")

    assert "has failed: UnknownTenant: gone" in log

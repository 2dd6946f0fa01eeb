"""django-tenants, with the queue in the shared schema and the middleware of the manual."""

import pytest

from tests.support.pages import python_block

pytestmark = [pytest.mark.exhaustive, pytest.mark.postgresql_only("tenants are schemas")]

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "tests.neighbors.customers", *INSTALLED_APPS]
TENANT_APPS = ["tests.neighbors.shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
MIDDLEWARE.insert(0, "django_tenants.middleware.main.TenantMainMiddleware")
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
ALLOWED_HOSTS = [".localhost"]
ROOT_URLCONF = "tests.neighbors.shop.urls"
MQLITE = {
    "MIDDLEWARE": ["mysite.middleware.TenantMiddleware"],
    "SCHEDULES": {"where": {"every": 1, "task": "tests.neighbors.shop.tasks.current_schema"}},
}
"""


@pytest.mark.parametrize(
    "limit_set_calls", [False, True], ids=["default", "TENANT_LIMIT_SET_CALLS"]
)
def test_task_runs_in_the_schema_of_its_request(project, limit_set_calls):
    project.run("-m", "django", "startproject", "mysite", ".")
    project.install_queue("mysite/settings.py")
    project.append("mysite/settings.py", f"{SETTINGS}TENANT_LIMIT_SET_CALLS = {limit_set_calls}\n")
    project.append("mysite/middleware.py", python_block("middleware.md", "class TenantMiddleware"))
    project.make_migrations("shop", "customers")
    project.run("manage.py", "migrate_schemas", "--shared")

    log = project.visit("tenants", "--threads=2")

    assert "has failed: UnknownTenant: gone" in log

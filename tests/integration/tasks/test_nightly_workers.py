"""A site with a database for each tenant, whose workers run only at night."""

import pytest

from tests.support import postgresql
from tests.support.quick_start import new_project
from tests.support.workers import IS_POSTGRESQL

TENANTS = """
from contextvars import ContextVar

current = ContextVar("tenant", default=None)

class Router:
    def db_for_write(self, model, **hints):
        return current.get()

    db_for_read = db_for_write
"""

SETTINGS = """
DATABASES["acme"] = DATABASES["default"] | {{"NAME": {name!r}}}
DATABASE_ROUTERS = ["shop.tenants.Router"]
"""

TASKS = """
from shop.tenants import current

@task
def bill(tenant, customer):
    Order.objects.using(tenant).create(customer=customer)

def visit(tenant, *customers):
    current.set(tenant)
    for customer in customers:
        bill.enqueue(tenant, customer)
"""

ORDERS = "print([list(Order.objects.using(a).values_list('customer', flat=True)) for a in {}])"


@pytest.fixture
def site(subprocesses, tmp_path):
    name = postgresql.create_database() if IS_POSTGRESQL else str(tmp_path / "acme.sqlite3")
    with new_project(tmp_path, on_postgresql=IS_POSTGRESQL) as site:
        site.append("shop/tenants.py", TENANTS)
        site.append("shop/settings.py", SETTINGS.format(name=name))
        site.append("shop/tasks.py", TASKS)
        site.manage("makemigrations", "shop")
        for alias in ("default", "acme"):
            site.manage("migrate", f"--database={alias}")
        yield site
    if IS_POSTGRESQL:
        postgresql.drop_database(name)


def test_tasks_of_the_day_run_once_at_night(site):
    day = site.manage("shell", "-c", "from shop.tasks import visit; visit('acme', 'Ada', 'Alan')")

    site.manage("runworker", "--database=acme", "--burst", "--threads=1")

    assert site.evaluate(ORDERS.format(["default", "acme"])) == "[[], ['Ada', 'Alan']]"
    assert day.count("no worker has been seen") == 1

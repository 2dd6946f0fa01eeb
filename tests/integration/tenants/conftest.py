"""Two kinds of tenants: the schemas of django-tenants, and those of a project's own middleware."""

from contextlib import contextmanager

import pytest
from django.db import connections

from django_mqlite.conf import TENANT_MIDDLEWARE
from tests.support.middleware import middleware

from . import calls


@pytest.fixture
def use_middleware(settings, clock, make_queue):
    make_queue("default")
    make_queue("limited", max_in_flight_per_key=1)

    def use(*paths):
        queues = {"default": {}, "limited": {"max_in_flight_per_key": 1}}
        settings.MQLITE = {"MIDDLEWARE": paths, "TASK_MODULES": [calls.__name__], "QUEUES": queues}

    return use


@pytest.fixture
def in_schema(use_middleware, monkeypatch):
    """Return a function that selects a schema, as django-tenants does."""
    use_middleware(TENANT_MIDDLEWARE)

    @contextmanager
    def in_schema(schema):
        with monkeypatch.context() as patch:
            patch.setattr(connections["default"], "schema_name", schema, raising=False)
            yield

    return in_schema


@pytest.fixture
def as_own_tenant(use_middleware):
    """Return a function that selects a tenant of the project's own middleware."""
    active = []
    current = middleware(
        on_enqueue=lambda _: {"tenant": active[-1]} if active else None, separates_unique_keys=True
    )
    use_middleware(current)

    @contextmanager
    def as_own_tenant(name):
        active.append(name)
        try:
            yield
        finally:
            active.pop()

    return as_own_tenant


@pytest.fixture(params=["in_schema", "as_own_tenant"])
def as_tenant(request, db):
    return request.getfixturevalue(request.param)


@pytest.fixture
def as_in_0_9_0(monkeypatch):
    """Return a context in which names are stored without a suffix."""

    @contextmanager
    def as_in_0_9_0():
        with monkeypatch.context() as patch:
            patch.setattr("django_mqlite.tenants.names.Tenant.of", lambda message: None)
            yield

    return as_in_0_9_0

"""Tenants, request ids, traces and error reports."""

from uuid import uuid4

import pytest

from tests.support.workers import IS_POSTGRESQL

from .deployment import get

CANVASES = ["task", "retry", "chain", "errback", "chord", "chord-errback", "chord-errback-task"]


@pytest.fixture(scope="module")
def monitored(deploy):
    """A deployment with Sentry and django-structlog, and on PostgreSQL with two tenants."""
    with deploy(MONITORED=True, HAS_TENANTS=IS_POSTGRESQL) as site:
        site.manage("migrate --run-syncdb")
        if IS_POSTGRESQL:
            site.evaluate("create_tenant('north'), create_tenant('south')")
        site.start_worker("-c 1")
        yield site


@pytest.fixture(scope="module")
def url(monitored):
    return monitored.start_web()


def context_after(site, url, canvas, tenant="north"):
    """Send the canvas from a request; return the context of the request and of the last task."""
    key = uuid4().hex
    headers = {"host": f"{tenant}.localhost", "sentry-trace": f"{key}-{key[:16]}-1"}
    request = get(f"{url}/canvas/{canvas}/{key}", headers).json()
    return {**request, "trace": key}, site.wait_for(key)[0]


@pytest.mark.parametrize("canvas", CANVASES)
def test_request_id_and_trace_reach_the_last_task(monitored, url, canvas):
    request, context = context_after(monitored, url, canvas)

    assert (context["request_id"], context["trace"]) == (request["request_id"], request["trace"])


@pytest.mark.postgresql_only("tenants are schemas")
@pytest.mark.parametrize("canvas", CANVASES)
def test_last_task_runs_in_the_schema_of_the_request(monitored, url, canvas):
    for tenant in ("north", "south"):
        assert context_after(monitored, url, canvas, tenant)[1]["schema"] == tenant


def test_context_does_not_leak_into_the_next_task(monitored, url):
    request, _ = context_after(monitored, url, "chord")

    monitored.evaluate("app.send_task('proj.monitoring.context', ['next'])")

    (context,) = monitored.wait_for("next")
    assert context["schema"] == ("public" if IS_POSTGRESQL else None)
    assert context["request_id"] is None
    assert context["trace"] != request["trace"]


@pytest.mark.parametrize(("is_expected", "reports"), [(True, 0), (False, 1)])
def test_sentry_reports_an_error_unless_listed_in_throws(monitored, is_expected, reports):
    monitored.drain()
    before = len(monitored.events("sentry event"))

    state, _ = monitored.outcome(monitored.send("fail", "failed", is_expected))
    monitored.drain()

    assert state == "FAILURE"
    assert len(monitored.events("sentry event")) - before == reports

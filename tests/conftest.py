"""Fixtures and settings of every test."""

import gc
import os
import signal
import sqlite3
import sys
import zlib
from collections.abc import Callable
from itertools import filterfalse

import pytest
from django.apps import apps
from hypothesis import settings

from django_mqlite.queue.upkeep import next_events
from django_mqlite.signals import message_completed
from django_mqlite.utils.engines import Engine
from example_project.postgresql import find_binaries

TESTS_POSTGRESQL = os.environ.get("MQLITE_TEST_ENGINE") == "postgresql"
TESTS_LIBSQL = os.environ.get("MQLITE_TEST_ENGINE") == "libsql"

pytest_plugins = [
    f"tests.support.{name}"
    for name in ("areas", "forks", "lanes", "resets", "rules", "tiers", "watchers", "workers")
]

if sys.platform == "win32":  # these import modules of POSIX, and have no quick tests
    collect_ignore = [
        "crash/test_partition.py",
        "http/test_faults.py",
        "integration/mqlite_command/test_endings.py",
    ]

# The same examples every time, so that a change fails by what it does and not by chance; `make
# model` looks for new ones. Time in a test is the database's, not the example's: a deadline would
# only make tests flaky.
settings.register_profile("default", deadline=None, derandomize=True)
settings.register_profile(
    "thorough", derandomize=False, deadline=None, max_examples=2_000, stateful_step_count=100
)
settings.load_profile("default")


def pytest_configure() -> None:
    """Accept Ctrl-C in a background job too: a shell ignores it there, and so would workers."""
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_report_header() -> str:
    """Return the database under test, because the package depends on its version."""
    if TESTS_POSTGRESQL:
        return f"PostgreSQL: {find_binaries()}"
    return f"SQLite: {sqlite3.sqlite_version} ({sqlite3.__name__})"


ON_BOTH_DATABASES = (
    "celery/", "conformance/", "disturbances/", "http/", "migrations/", "model/", "neighbors/",
    "agents/", "differential/", "lists/", "loops/", "mail/", "pools/", "releases/", "store/",
    "workflows/", "attempt_logs/",
    "concurrency/test_discard", "concurrency/test_limits", "concurrency/test_schedules",
    "concurrency/test_unique_keys", "concurrency/test_workers",
    "crash/test_broker", "crash/test_own_backups", "crash/test_worker", "crash/test_workflows",
    "docs/test_checklist", "docs/test_history", "docs/test_imports", "docs/test_operations",
    "docs/test_webhooks", "guards/test_connection_state",
    "integration/admin/", "integration/mqlite_command/", "integration/tasks/",
    "integration/monitoring/test_alert_mail", "integration/monitoring/test_outage_alert",
    "integration/monitoring/test_metrics", "integration/monitoring/test_held_work",
    "integration/monitoring/test_problems", "integration/monitoring/test_production",
    "integration/monitoring/test_quiet_", "integration/monitoring/test_slow_work",
    "integration/monitoring/test_sentry", "integration/monitoring/test_wrong_clock",
    "integration/monitoring/test_tracing", "integration/monitoring/test_delayed_groups",
    "integration/monitoring/test_failure_mails", "integration/monitoring/test_error_mails",
    "integration/monitoring/test_bad_input", "integration/monitoring/test_causes",
    "integration/testing/test_drain", "concurrency/test_changes", "plans/test_selections",
    "integration/operations/", "integration/test_patches", "integration/test_start",
    "integration/tenants/",
    "integration/worker/claiming/test_consumer", "integration/worker/claiming/test_endings",
    "integration/worker/claiming/test_large_messages",
    "integration/worker/claiming/test_refused_settles",
    "integration/worker/claiming/test_upkeep", "integration/worker/claiming/test_wakeup",
    "integration/worker/claiming/test_prefetch", "integration/worker/processes/test_prefetch",
    "integration/worker/running/test_awaited_commits",
    "integration/worker/surroundings/test_handler_connections",
    "integration/worker/surroundings/test_iterator_loops",
    "integration/worker/processes/test_children", "integration/worker/processes/test_supervisor",
)  # fmt: skip
"""The beginnings of the paths whose tests also run on PostgreSQL."""


def databases_of(item: pytest.Item) -> tuple[str, ...]:
    if item.get_closest_marker("postgresql_only"):
        return ("postgresql",)
    is_shared = item.nodeid.removeprefix("tests/").startswith(ON_BOTH_DATABASES)
    if is_shared and not item.get_closest_marker("sqlite_only"):
        return ("sqlite", "postgresql")
    return ("sqlite",)


def is_for_this_database(item: pytest.Item) -> bool:
    if TESTS_LIBSQL:
        is_shared = len(databases_of(item)) == 2 and not item.get_closest_marker("not_on_libsql")
        return is_shared or item.nodeid.startswith("tests/libsql/")
    return ("postgresql" if TESTS_POSTGRESQL else "sqlite") in databases_of(item)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests that are for the other kind of database."""
    config.hook.pytest_deselected(items=list(filterfalse(is_for_this_database, items)))
    items[:] = filter(is_for_this_database, items)


def pytest_make_parametrize_id(val: object) -> str | None:
    """Shorten the ids of huge values: pytest exports the id, and Windows limits a variable."""
    if isinstance(val, str | bytes) and len(val) > 1_000:
        return f"{len(val)} long, checksum {zlib.crc32(ascii(val).encode()):x}"
    return None


def pytest_sessionstart() -> None:
    """Collect garbage less often, also while the tests are imported."""
    gc.set_threshold(20_000)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from traversing all collected tests."""
    gc.collect()
    gc.freeze()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="fail if a test is skipped")


def pytest_sessionfinish(session: pytest.Session) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if session.config.getoption("--no-skips") and reporter and reporter.stats.get("skipped"):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session", autouse=True)
def idle_celery_app():
    """Give the tests without a Celery app one that has no queues and passes the checks."""
    if apps.is_installed("django_mqlite.celery"):
        from celery import Celery  # noqa: PLC0415

        Celery(fixups=[], set_as_current=False, task_always_eager=True).set_default()


@pytest.fixture(scope="session", autouse=True)
def slow_search_ms():
    """Keep a busy machine from changing the reaper's statements; yield the real threshold."""
    threshold = next_events.SLOW_MS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(next_events, "SLOW_MS", 60_000)
        yield threshold


@pytest.fixture(scope="session", autouse=True)
def private_outages():
    """Keep the database errors of one test from raising an alert in another."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("django_mqlite.monitoring.alerts.outage.temporary_directories", list)
        yield


@pytest.fixture(autouse=True)
def no_counter_left():
    """Disconnect the receiver that a broker in this process connects for its metrics."""
    yield
    message_completed.disconnect(dispatch_uid="django_mqlite.metrics")


@pytest.fixture
def clock(mqlite_clock):
    """The clock in use, which stands still at the beginning of 2026."""
    return mqlite_clock


@pytest.fixture
def full_batches(monkeypatch):
    """Give bulk changes batches of 1,000 on libSQL too, where their size depends on the time."""
    monkeypatch.setattr("django_mqlite.queue.support.batches.engine_of", lambda _: Engine("any"))


@pytest.fixture
def make_queue(db) -> Callable:
    """Create a queue with the options of MQLITE['QUEUES']. The first message has the id 1."""
    from django.db import connection  # noqa: PLC0415 - nothing before the apps are ready

    from django_mqlite.models import Queue  # noqa: PLC0415

    if connection.vendor == "postgresql":  # the rollback of a test does not undo its ids
        with connection.cursor() as cursor:
            cursor.execute("ALTER TABLE mqlite_messages ALTER COLUMN id RESTART")
    return Queue.objects.create_queue


@pytest.fixture
def queue(clock, make_queue):
    """A standard queue: leases of 30 s, 10 deliveries."""
    return make_queue("jobs")


@pytest.fixture
def group_queue(clock, make_queue):
    return make_queue("groups", ordering_mode="group_fifo")


@pytest.fixture
def strict_queue(clock, make_queue):
    return make_queue("strict", ordering_mode="strict_fifo")


@pytest.fixture
def admins(settings):
    settings.ADMINS = ["ops@example.com"]
    # Django warns if a project without MAILERS sends mail.
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}


@pytest.fixture
def message_words(monkeypatch):
    """Give the project a broker, so that its commands print "dead letter" and "redrive"."""
    monkeypatch.setenv("MQLITE_TOKENS", "a-root-token-that-no-request-uses-0123456789")

"""A pytest plugin that runs one part of the tests and writes their outcomes to a file."""

import json
from pathlib import Path

import pytest

outcomes: dict[str, str] = {}


def pytest_addoption(parser):
    parser.addoption("--shard", type=int, nargs=2, help="the part's index, and the number of parts")
    parser.addoption("--outcomes", type=Path)


@pytest.hookimpl(trylast=True)  # after -k has selected the tests
def pytest_collection_modifyitems(config, items):
    index, count = config.option.shard
    items[:] = items[index::count]
    outcomes.update((item.nodeid, "not run") for item in items)


def pytest_runtest_logreport(report):
    """Record the outcome of a test. A failure of a subtest or a fixture fails the test."""
    if outcomes[report.nodeid] != "failed" and (report.when == "call" or not report.passed):
        is_xfail = report.skipped and hasattr(report, "wasxfail")
        outcomes[report.nodeid] = "xfailed" if is_xfail else report.outcome


def pytest_sessionfinish(session):
    session.config.option.outcomes.write_text(json.dumps(outcomes))


@pytest.fixture(autouse=True, scope="session")
def _worker(celery_session_worker):
    """Start the worker first: some tests rely on an earlier test to start it."""

"""A pytest plugin that sorts the tests into three tiers by their cost.

- quick: everything that runs inside the test process. `make test` runs an area of this tier.
- processes: tests that use the fixture `subprocesses`, directly or through another fixture.
- exhaustive: tests and cases with the mark of that name. CI leaves them out.

On PostgreSQL, CI runs the tests with the mark `postgresql_only` or `rule`, and the quick tests
that are in REPEATED or have the mark `sample`. The others are exhaustive there, as are shared tests
with the mark `any_database`.
"""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.areas import folders_of

TIERS = ("quick", "processes", "exhaustive")
REPEATED = {
    "conformance", "store", "migrations", "releases", "model", "worker", "guards", "loops", "lists",
}  # fmt: skip
DATABASE = "postgresql" if os.environ.get("MQLITE_TEST_ENGINE") == "postgresql" else "sqlite"


@pytest.fixture(scope="session")
def subprocesses() -> None:
    """Allow the test to start processes, which takes it out of the quick tier."""


def tier_of(item: pytest.Item, database: str = DATABASE) -> str:
    marks = {mark.name for mark in item.iter_markers()}
    if "exhaustive" in marks:
        return "exhaustive"
    tier = "processes" if "subprocesses" in item.fixturenames else "quick"
    if database != "postgresql" or "postgresql_only" in marks:
        return tier
    is_chosen = "sample" in marks or bool(REPEATED & folders_of(item.path))
    is_repeated = "rule" in marks or (tier == "quick" and is_chosen)
    return tier if is_repeated and "any_database" not in marks else "exhaustive"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        action="append",
        choices=TIERS,
        help="run only the tests of this tier; can be repeated (default: all tiers)",
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = config.getoption("--tier") or TIERS
    config.hook.pytest_deselected(items=[item for item in items if tier_of(item) not in tiers])
    items[:] = [item for item in items if tier_of(item) in tiers]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fail a quick test that starts a process, so that the tier stays quick."""
    with pytest.MonkeyPatch.context() as patch:
        if tier_of(item) == "quick":
            patch.setattr(subprocess.Popen, "__init__", _refuse_process)
            patch.setattr(os, "fork", _refuse_process, raising=False)
        return (yield)


def _refuse_process(*arguments: object, **options: object) -> None:
    pytest.fail("A test that starts a process needs the fixture `subprocesses`.")

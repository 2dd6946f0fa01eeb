"""A pytest plugin that selects tests by area, for `make test AREA=…`.

- core: the folders in CORE, and the tests elsewhere that have the mark `sample`.
- rest: the tests that are not in the core.
- all: every test.
- the name of a folder, such as celery: every folder of that name below `tests`.

Modules outside the area are not imported, because each process of xdist collects for itself.
"""

from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
CORE = frozenset({"unit", "store", "conformance", "worker", "tasks"})


def folders_of(path: Path) -> set[str]:
    return set(path.relative_to(TESTS).parts[:-1])


@cache
def areas() -> list[str]:
    folders = set().union(*map(folders_of, TESTS.rglob("test_*.py")))
    return ["core", "rest", "all", *sorted(folders)]


def may_contain(module: Path, area: str) -> bool:
    """Return whether a test module can have tests of the area, without importing it."""
    if area == "core":
        return bool(CORE & folders_of(module)) or b"mark.sample" in module.read_bytes()
    if area == "rest":
        return not CORE & folders_of(module)
    return area == "all" or area in folders_of(module)


def is_in_area(item: pytest.Item, area: str) -> bool:
    if area == "core":
        return bool(CORE & folders_of(item.path) or item.get_closest_marker("sample"))
    return not is_in_area(item, "core") if area == "rest" else may_contain(item.path, area)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--area",
        choices=areas(),
        default="all",
        metavar="AREA",
        help="run only this area: core, rest, or a folder such as celery (default: all)",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    is_module = collection_path.match("test_*.py") and collection_path.is_relative_to(TESTS)
    if is_module and not may_contain(collection_path, config.getoption("--area")):
        return True
    return None  # False would override --ignore


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    area = config.getoption("--area")
    config.hook.pytest_deselected(items=[item for item in items if not is_in_area(item, area)])
    items[:] = [item for item in items if is_in_area(item, area)]


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config
) -> None:
    area = config.getoption("--area")
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and area not in ("core", "rest", "all"):
        terminalreporter.write_line(
            f"The area {area} has no tests of this tier. "
            "Try TIER=processes, or its nox session in CONTRIBUTING.md."
        )

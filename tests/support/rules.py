"""A pytest plugin that selects tests by the rule of conformance.md that they prove."""

import pytest


def rules_of(item: pytest.Item) -> list[str]:
    return [mark.args[0] for mark in item.iter_markers("rule")]


def is_selected(rules: list[str], options: list[str]) -> bool:
    """Return True if an option names one of the rules, or its section."""
    return any(rule in options or rule.partition(".")[0] in options for rule in rules)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rule",
        action="append",
        help="run only the tests of this rule (4.2) or section (4); can be repeated",
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if options := config.getoption("--rule"):
        others = [item for item in items if not is_selected(rules_of(item), options)]
        config.hook.pytest_deselected(items=others)
        items[:] = [item for item in items if is_selected(rules_of(item), options)]

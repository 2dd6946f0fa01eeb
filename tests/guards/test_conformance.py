"""Every rule of conformance.md has a test with its mark, and marks name existing rules."""

import json
import re
import subprocess
import sys

import pytest

from tests.support.source import ROOT, python_files

DOCUMENT = ROOT / "docs" / "development/conformance.md"
RULES_OF_SECTION = {
    1: 11,
    2: 7,
    3: 11,
    4: 5,
    5: 6,
    6: 8,
    7: 6,
    8: 6,
    9: 8,
    10: 13,
    11: 8,
    12: 13,
    13: 10,
    14: 8,
    15: 11,
    16: 6,
    17: 10,
    18: 5,
    19: 10,
    20: 6,
    21: 4,
    22: 3,
    23: 6,
    24: 9,
    25: 5,
    26: 42,
    27: 12,
    28: 12,
    29: 4,
}
RULES = [f"{n}.{m}" for n, count in RULES_OF_SECTION.items() for m in range(1, count + 1)]

# Rules with a part that no test proves, which the document must say too. Each entry is a debt.
PROVEN_IN_PART = {"8.1", "12.2", "15.3"}

ONLY_ON = {
    "sqlite": {"10.6", "11.2", "11.3", "13.10", "17.7"},
    "postgresql": {"6.8", "12.11", "25.1", "25.2", "25.3", "25.4", "25.5"},
}
"""The rules about one database: its files, plans and statements, or its server."""

RULE = re.compile(r"^\*\*(\d+\.\d+)\*\* ", re.MULTILINE)


def promised_and_open():
    """Return the document up to the unproven rules, and the unproven rules."""
    promised, heading, unproven = DOCUMENT.read_text(encoding="utf-8").partition(
        "## Not yet proven"
    )
    assert heading
    return promised, unproven


def marks():
    """Yield the rules that tests are marked with, and their files."""
    for path in python_files(ROOT / "tests"):
        for rule in re.findall(r'\.mark\.rule\("([^"]*)"\)', path.read_text(encoding="utf-8")):
            yield rule, path.relative_to(ROOT).as_posix()


def test_conformance_has_every_rule_once_and_in_order():
    promised, _ = promised_and_open()

    assert RULE.findall(promised) == RULES


def test_unproven_rules_are_those_that_are_known():
    _, unproven = promised_and_open()

    assert set(re.findall(r"^\| (\d+\.\d+) \|", unproven, re.MULTILINE)) == PROVEN_IN_PART


def test_marks_name_rules_that_exist():
    marked = list(marks())

    assert len(marked) > 100
    assert [(rule, path) for rule, path in marked if rule not in RULES] == []


@pytest.mark.sample
def test_every_rule_has_a_marked_test():
    marked = {rule for rule, _ in marks()}

    assert set(RULES) - marked == set()


def test_ci_proves_every_rule_on_both_databases(subprocesses, tmp_path):
    inventory = tmp_path / "inventory.json"
    command = [sys.executable, "-m", "tests.guards.inventory", inventory]
    subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    in_ci = [case for case in json.loads(inventory.read_bytes()) if case["tier"] != "exhaustive"]

    for database, other in (("sqlite", "postgresql"), ("postgresql", "sqlite")):
        proven = {rule for case in in_ci if case["database"] == database for rule in case["rules"]}
        assert set(RULES) - proven == ONLY_ON[other]

"""Every rule of conformance.md has a test with its mark, and marks name existing rules."""

import json
import re
import subprocess
import sys

import pytest

from tests.support.source import ROOT, python_files

DOCUMENT = ROOT / "docs" / "development/conformance.md"

# Rules with a part that no test proves, which the document must say too. Each entry is a debt.
PROVEN_IN_PART = {"8.1", "12.2", "15.3"}

ONLY_ON = {
    "sqlite": {"10.6", "11.2", "11.3", "11.10", "17.7", "30.10"},
    "postgresql": {"6.8", "12.11", "25.1", "25.2", "25.3", "25.4", "25.5"},
}
"""The rules about one database: its files, plans and statements, or its server."""

PROMISED, UNPROVEN = DOCUMENT.read_text(encoding="utf-8").split("## Not yet proven")
RULE = re.compile(r"^\*\*(\d+\.\d+)\*\* ", re.MULTILINE)
RULES = RULE.findall(PROMISED)


def marks():
    """Yield the rules that tests are marked with, and their files."""
    for path in python_files(ROOT / "tests"):
        for rule in re.findall(r'\.mark\.rule\("([^"]*)"\)', path.read_text(encoding="utf-8")):
            yield rule, path.relative_to(ROOT).as_posix()


def test_conformance_has_every_rule_once_and_in_order():
    sections = re.split(r"^## ", PROMISED, flags=re.MULTILINE)[1:]

    numbers = [
        f"{section}.{rule}"
        for section, text in enumerate(sections, start=1)
        for rule, _ in enumerate(RULE.findall(text), start=1)
    ]

    assert numbers == RULES


def test_unproven_rules_are_those_that_are_known():
    assert set(re.findall(r"^\| (\d+\.\d+) \|", UNPROVEN, re.MULTILINE)) == PROVEN_IN_PART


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

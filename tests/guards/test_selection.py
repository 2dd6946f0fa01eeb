"""CI proves every rule, and `make test` runs the core and a sample of every other area."""

import json
import subprocess
import sys
from pathlib import PurePosixPath

import pytest

from tests.guards.test_conformance import RULES
from tests.support.source import ROOT

pytestmark = pytest.mark.xdist_group("inventory")

ONLY_ON = {
    "sqlite": {"10.6", "11.2", "11.3", "13.10", "17.7"},
    "postgresql": {"6.8", "12.11", "25.1", "25.2", "25.3", "25.4", "25.5"},
}
"""The rules about one database: its files, plans and statements, or its server."""


@pytest.fixture(scope="module")
def cases(subprocesses, tmp_path_factory):
    """Every case, once for each of its databases."""
    inventory = tmp_path_factory.mktemp("inventory") / "inventory.json"
    command = [sys.executable, "-m", "tests.guards.inventory", inventory]
    subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    return json.loads(inventory.read_bytes())


def collect(*arguments):
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", *arguments]
    return subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)


def collected(*arguments):
    process = collect(*arguments)
    assert process.returncode == 0, process.stdout
    return [line for line in process.stdout.splitlines() if "::" in line]


def folder_of(id):
    return PurePosixPath(id.partition("::")[0]).parent


def area_of(case):
    """Return the folder below `tests`, or below `tests/integration`."""
    return folder_of(case["id"].replace("tests/integration/", "tests/")).parts[:2]


def test_ci_proves_every_rule_on_both_databases(cases):
    in_ci = [case for case in cases if case["tier"] != "exhaustive"]

    for database, other in (("sqlite", "postgresql"), ("postgresql", "sqlite")):
        proven = {rule for case in in_ci if case["database"] == database for rule in case["rules"]}
        assert set(RULES) - proven == ONLY_ON[other]


def test_core_has_a_sample_of_every_area(cases):
    quick = [case for case in cases if (case["tier"], case["database"]) == ("quick", "sqlite")]

    sampled = {area_of(case) for case in quick if case["is_in_core"]}

    assert set(map(area_of, quick)) - sampled == set()


def test_core_collects_the_samples_of_a_folder_and_nothing_else(cases):
    in_mail = [case for case in cases if case["id"].startswith("tests/mail/")]
    samples = {case["id"] for case in in_mail if case["is_in_core"]}

    assert set(collected("--area=core", "tests/mail")) == samples < {c["id"] for c in in_mail}


def test_area_is_every_folder_of_its_name(subprocesses):
    folders = {str(folder_of(id)) for id in collected("--area=workflows")}

    assert folders == {"tests/workflows", "tests/conformance/workflows"}


def test_unknown_area_is_refused_with_the_known_ones(subprocesses):
    process = collect("--area=celry")

    assert process.returncode == pytest.ExitCode.USAGE_ERROR
    assert "celery" in process.stderr


def test_area_without_quick_tests_suggests_another_tier(subprocesses):
    process = collect("--area=disturbances", "--tier=quick")

    assert process.returncode == pytest.ExitCode.NO_TESTS_COLLECTED
    assert "Try TIER=processes" in process.stdout

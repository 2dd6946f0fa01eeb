"""The parts of a lane run each test once, and a lane reports its slowest files."""

import os
import re
import subprocess
import sys
from argparse import ArgumentTypeError

import pytest

from tests.support.lanes import part
from tests.support.source import ROOT

MODULE = """
import pytest

def test_alone(): pass

@pytest.mark.xdist_group("shared")
def test_in_group(): pass
"""

DURATIONS = """
def pytest_runtest_logreport(report):
    report.duration = int(report.nodeid[len("test_")])
"""


@pytest.fixture
def run_pytest(subprocesses, tmp_path):
    """Run eight files, in which each setup, call and teardown takes the number in the name."""
    for number in range(8):
        (tmp_path / f"test_{number}.py").write_text(MODULE)
    (tmp_path / "conftest.py").write_text(DURATIONS)
    variables = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.lanes", "-rp", "--color=no"]
    return lambda option: subprocess.check_output(
        [*command, option], cwd=tmp_path, env=variables, text=True
    )


def test_parts_run_each_test_once_and_keep_a_group_together(run_pytest):
    first, second = (set(re.findall(r"PASSED (\S+)", run_pytest(f"--part={n}/2"))) for n in (1, 2))

    assert len(first) + len(second) == len(first | second) == 16
    assert {sum("group" in name for name in names) for names in (first, second)} == {0, 8}


def test_slowest_files_include_the_time_of_fixtures(run_pytest):
    rows = re.findall(r"([\d.]+) +(\d+) +(\S+\.py)", run_pytest("--slowest-files=2"))

    assert rows == [("42.0", "2", "test_7.py"), ("36.0", "2", "test_6.py")]


@pytest.mark.parametrize("text", ["0/2", "3/2", "1/0", "2", "a/b"])
def test_invalid_part_is_refused(text):
    with pytest.raises(ArgumentTypeError, match=text):
        part(text)

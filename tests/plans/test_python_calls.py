"""A change that adds Python calls to an enqueue or a delivery has to raise their limits."""

import os
import subprocess
import sys

import pytest

from tests.support.source import ROOT


@pytest.mark.parametrize(
    "database",
    [
        pytest.param("sqlite", marks=pytest.mark.sqlite_only("one case for each database")),
        pytest.param("postgresql", marks=pytest.mark.postgresql_only("one case for each database")),
    ],
)
@pytest.mark.not_on_libsql("sends each statement through its own driver")
@pytest.mark.skipif(sys.platform != "linux", reason="NOT TESTED: the limits are those of Linux")
def test_python_calls_stay_within_their_limits(subprocesses, database):
    """Count in a new process, because receivers and modules that other tests leave add calls."""
    inherited = ("MQLITE_TEST_", "PYTEST_")
    environment = {name: v for name, v in os.environ.items() if not name.startswith(inherited)}
    if database == "postgresql":
        environment["MQLITE_TEST_ENGINE"] = database
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]

    run = subprocess.run(
        [*command, "tests/plans/counted_calls.py"],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )

    assert "3 passed in" in run.stdout, run.stdout + run.stderr

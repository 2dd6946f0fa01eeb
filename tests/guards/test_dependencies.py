"""Installing the package does not change what the project's other packages do."""

import subprocess
import sys
import tomllib
from importlib.metadata import PackageNotFoundError, requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.any_database

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
SELF_ACTIVATING = {
    "better-exceptions",  # structlog logs local variables
    "httptools",  # uvicorn drops the body of a request that offers HTTP/2
    "psycopg",  # Django prefers it to psycopg2
    "rich",  # structlog logs local variables
    "uvloop",  # uvicorn replaces the event loop
}
DOCUMENTED = {"filters": {"rich"}, "postgres": {"psycopg"}}
"""The extras that cannot work without one, and that docs/installation.md warns about."""

LOGIN = """
import sys

sys.modules.update(dict.fromkeys(sys.argv[1:]))
import structlog

def log_in(password):
    raise ConnectionError("the directory is down")

try:
    log_in("".join(["hunter", "2"]))
except ConnectionError:
    structlog.get_logger().exception("the login has failed")
"""


def installed_by(requirements):
    """Return the names of these requirements and of theirs."""
    names = set()
    for requirement in map(Requirement, requirements):
        if not requirement.marker or requirement.marker.evaluate({"extra": ""}):
            names.add(canonicalize_name(requirement.name))
            try:
                names |= installed_by(requires(requirement.name) or ())
            except PackageNotFoundError:
                assert requirement.name == "pysqlite3"  # only some lanes have it
    return names


@pytest.mark.parametrize("extra", ["", *PROJECT["optional-dependencies"]])
def test_installation_brings_no_package_that_others_activate(extra):
    requirements = PROJECT["dependencies"] + PROJECT["optional-dependencies"].get(extra, [])

    assert installed_by(requirements) & SELF_ACTIVATING == DOCUMENTED.get(extra, set())


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(("others", "is_leaked"), [([], False), (["rich"], True)])
def test_structlog_logs_a_password_only_if_the_project_installs_rich(others, is_leaked):
    absent = SELF_ACTIVATING - installed_by(PROJECT["dependencies"] + others)

    log = subprocess.check_output(
        [sys.executable, "-X", "utf8", "-c", LOGIN, *(name.replace("-", "_") for name in absent)],
        encoding="utf-8",
        timeout=PATIENCE,
    )

    assert "the directory is down" in log
    assert ("hunter2" in log) == is_leaked

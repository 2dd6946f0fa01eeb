"""The public names have types, with the plugin of django-stubs and without."""

import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.support.source import PACKAGE

USER = Path(__file__).with_name("typed_user.py")
STRICT = "[tool.mypy]\nstrict = true\nwarn_unused_ignores = true\n"
PLUGIN = (
    'plugins = ["mypy_django_plugin.main"]\n'
    '[tool.django-stubs]\ndjango_settings_module = "tests.settings"\n'
)


@pytest.mark.exhaustive
@pytest.mark.parametrize("more", [PLUGIN, ""], ids=["with plugin", "without plugin"])
def test_strict_mypy_accepts_use_and_reports_misuse(tmp_path, more):
    config = tmp_path / "pyproject.toml"
    config.write_text(STRICT + more)
    command = [sys.executable, "-m", "mypy", "--config-file", str(config), str(USER)]
    caches = ["--cache-dir", str(tmp_path / "cache")]

    process = subprocess.run([*command, *caches], capture_output=True, text=True, check=False)

    assert process.returncode == 0, process.stdout + process.stderr


CHECKERS = {"mypy": ["--strict", "--python-executable"], "pyright": ["--pythonpath"]}
BARE = ["django", "asgiref"]


def environment_with(path, packages):
    """Return the Python of a new environment that has only these packages, and ours."""
    venv.create(path, symlinks=True)
    site = Path(sysconfig.get_path("purelib", vars={"base": str(path)}))
    for source in [PACKAGE, *(Path(sysconfig.get_path("purelib"), name) for name in packages)]:
        shutil.copytree(
            source, site / source.name, ignore=shutil.ignore_patterns("locale", "*.pyc")
        )
    return path / "bin" / "python"


@pytest.mark.parametrize("checker", CHECKERS)
@pytest.mark.parametrize(
    "packages",
    [
        BARE,
        pytest.param([*BARE, "django-stubs", "django_stubs_ext"], marks=pytest.mark.exhaustive),
    ],
    ids=["Django alone", "django-stubs"],
)
def test_checker_reports_exactly_the_wrong_uses_of_tasks(subprocesses, tmp_path, checker, packages):
    source = Path(shutil.copy(USER.with_name("typed_tasks.py"), tmp_path))
    lines = source.read_text().splitlines()
    python = environment_with(tmp_path / ".venv", packages)
    command = [sys.executable, "-m", checker, *CHECKERS[checker], python, source.name]
    environment = {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}  # or it looks for a newer version

    process = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )

    reported = set(map(int, re.findall(r"typed_tasks.py:(\d+):[\d -]* error", process.stdout)))
    knows_django = "django-stubs" in packages or checker == "pyright"
    marks = ("# wrong", "# misspelled") if knows_django else "# wrong"
    wrong = {number for number, line in enumerate(lines, 1) if line.endswith(marks)}
    assert reported == wrong, process.stdout + process.stderr

"""The engine can be loaded before the apps are ready, and imports only what it needs."""

import subprocess
import sys

import pytest

from django_mqlite.sqlite3 import sqlite_in_use
from tests.support.engines import execute
from tests.support.source import ROOT

BEFORE_THE_APPS = """
import sys, warnings
from django.apps import apps
from django.conf import settings
from django.db import connections
settings.configure(
    DATABASES={"default": {"ENGINE": "django_mqlite.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django_mqlite"],
)
warnings.simplefilter("ignore")  # Django discourages such a query
with connections["default"].cursor() as cursor:
    assert cursor.execute("SELECT 1").fetchall() == [(1,)]
assert not apps.ready
assert "django_mqlite.models" not in sys.modules
import django
django.setup()
assert apps.ready
"""


def run_python(code):
    command = [sys.executable, "-c", code]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.usefixtures("subprocesses")
def test_engine_works_before_the_apps_are_ready():
    process = run_python(BEFORE_THE_APPS)

    assert (process.returncode, process.stderr) == (0, "")


WITH_NEWER_PYSQLITE3 = """
import sys, sysconfig
from unittest import mock

sys.path.insert(0, {directory!r})
with mock.patch.dict(sysconfig.get_config_vars(), Py_GIL_DISABLED={is_free_threaded}):
    from django_mqlite.sqlite3 import sqlite_in_use
print(sqlite_in_use().module, "pysqlite3" in sys.modules)
"""


@pytest.mark.parametrize(
    ("is_free_threaded", "expected"), [(0, "pysqlite3 True"), (1, "sqlite3 False")]
)
@pytest.mark.usefixtures("subprocesses")
def test_free_threaded_python_does_not_import_pysqlite3(tmp_path, is_free_threaded, expected):
    """The import would turn the GIL on. The nox session `free-threaded` tests a real build."""
    (tmp_path / "pysqlite3").mkdir()
    (tmp_path / "pysqlite3" / "__init__.py").touch()
    (tmp_path / "pysqlite3" / "dbapi2.py").write_text(
        "from sqlite3 import *; sqlite_version_info = (4, 0, 0)"
    )

    process = run_python(
        WITH_NEWER_PYSQLITE3.format(directory=str(tmp_path), is_free_threaded=is_free_threaded)
    )

    assert process.stdout.strip() == expected, process.stderr


def test_sqlite_in_use_returns_the_version_of_the_connection(engine):
    module, version = sqlite_in_use()

    assert module in ("sqlite3", "pysqlite3")
    assert execute(engine, "SELECT sqlite_version()") == [(".".join(map(str, version)),)]
    assert engine.get_database_version() == version


@pytest.mark.usefixtures("subprocesses")
def test_setup_of_a_web_process_imports_no_terminal_library():
    process = run_python(f"""
{BEFORE_THE_APPS}
print("django_mqlite.models" in sys.modules, bool({{"prettytable", "tqdm"}} & {{*sys.modules}}))
""")

    assert process.stdout.split() == ["True", "False"], process.stderr

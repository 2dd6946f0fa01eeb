"""The releases: their recorded databases, and their code from the history of the repository."""

import json
import os
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from django.db import connections

from tests.support import postgresql
from tests.support.engines import execute
from tests.support.source import ROOT
from tests.support.workers import ALIAS, IS_POSTGRESQL, Worker, WorkerDatabase, at_alias

DIRECTORY = Path(__file__).parent
FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4 = "9288367", "51480c5", "330f1b5", "e4270e0"
FORMAT_5 = "2592717"
VERSION_0_5, VERSION_0_6, VERSION_0_7, VERSION_0_8 = "f8ef92c", "e2d9603", "8f8c0ff", "0dcdc2c"
VERSION_0_9 = "55c7a22"
"""These have format 5 too. They were recorded on Python 3.11, Django 5.2 and django-tasks."""

PREVIOUS = VERSION_0_9
"""The only release whose workers must run beside this one's."""

DUMP = "postgresql.sql" if IS_POSTGRESQL else "sqlite.sql"

RELEASES = sorted(path.parent.name for path in DIRECTORY.glob(f"*/{DUMP}"))
"""The commits of the releases that support the database under test."""


def check_out(commit: str, directory: Path) -> Path:
    """Write the package of a release into the directory, and return the directory."""
    archive = subprocess.run(
        ["git", "archive", commit, "django_mqlite"], cwd=ROOT, stdout=subprocess.PIPE, check=True
    )
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return directory


def optional_apps(commit: str | None) -> dict[str, str]:
    """Return the variables that install the optional apps, if the release has them."""
    if commit in (None, FORMAT_1, FORMAT_2):
        return {}
    return {"MQLITE_TEST_WORKFLOWS": "1", "MQLITE_TEST_CELERY": "1"}


def features(commit: str | None) -> dict[str, str]:
    """Return the variables that turn on every part of the project that the release can run."""
    if commit in (None, FORMAT_1, FORMAT_2, FORMAT_3):
        return optional_apps(commit)
    parts = ["FORMAT_4"] if commit == FORMAT_4 else ["FORMAT_4", "FORMAT_5"]
    if commit not in (FORMAT_4, FORMAT_5, VERSION_0_5):
        parts.append("VERSION_0_6")
    if commit not in (FORMAT_4, FORMAT_5, VERSION_0_5, VERSION_0_6, VERSION_0_7):
        parts.append("VERSION_0_8")
        parts += [] if commit == VERSION_0_8 else ["VERSION_0_9"]
    return optional_apps(commit) | {f"MQLITE_TEST_{part}": "1" for part in parts}


def releases_since(number: int) -> list[str]:
    """Return the releases of format `number` or later; `number` must be at least 4."""
    return [commit for commit in RELEASES if f"MQLITE_TEST_FORMAT_{number}" in features(commit)]


def project_environment(database: dict[str, str], code: Path = ROOT) -> dict[str, str]:
    """Return the variables for a process of the project that imports the package in `code`."""
    return {
        "DJANGO_SETTINGS_MODULE": "tests.releases.project.settings",
        "MQLITE_TEST_PROJECT_DATABASE": json.dumps(database),
        "PYTHONPATH": os.pathsep.join([str(code), str(ROOT)]),
        "PYTHONSAFEPATH": "1",  # or the package in the working directory would come first
    }


def environment_for(code: Path = ROOT) -> dict[str, str]:
    """Return project_environment() for the database at the alias `worker`."""
    settings = connections.settings[ALIAS]
    entry = {name: settings[name] for name in ("ENGINE", "NAME", "HOST", "USER", "OPTIONS")}
    return project_environment(entry, code) | features(settings.get("RELEASE"))


def manage(database: WorkerDatabase, *command: str, code: Path = ROOT) -> Worker:
    """Start `manage.py` of the project on this database."""
    # Celery puts the working directory first on sys.path, which spawned children inherit.
    return database.run(*command, cwd=code, **environment_for(code))


@contextmanager
def restored(commit: str, directory: Path) -> Iterator[WorkerDatabase]:
    """Load the release's dump into a new database at the alias `worker`."""
    script = (DIRECTORY / commit / DUMP).read_text(encoding="utf-8")
    if not IS_POSTGRESQL:
        name = str(directory / "queue.sqlite3")
        with closing(sqlite3.connect(name)) as driver:
            driver.executescript(f"PRAGMA journal_mode = WAL; {script}")
        with at_alias(name, directory, RELEASE=commit) as database:
            yield database
        return
    name = postgresql.create_database()
    try:
        with at_alias(name, directory, RELEASE=commit) as database:
            with database.other_program() as driver:
                driver.execute(script)
            yield database
    finally:
        postgresql.drop_database(name)


def contents() -> dict[str, list[dict]]:
    """Return the rows of each of the queue's tables at the alias `worker`, in a fixed order."""
    connection = connections[ALIAS]
    tables = {}
    for table in connection.introspection.table_names():
        if "mqlite" in table:
            with connection.cursor() as cursor:
                cursor.execute(f"SELECT * FROM {table}")
                columns = [column[0] for column in cursor.description]
            rows = execute(connection, f"SELECT * FROM {table} ORDER BY 1, 2")
            tables[table] = [dict(zip(columns, row, strict=True)) for row in rows]
    return tables

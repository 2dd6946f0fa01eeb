"""Record the databases that a release writes: python -m tests.releases.write_database COMMIT

The release's own code runs project/fill.py, on SQLite and on PostgreSQL.
"""

import os
import re
import socket
import sqlite3
import subprocess
import sys
import sysconfig
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import UUID

import django

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
django.setup()

from django_mqlite.utils.process_identity import boot_id  # noqa: E402
from example_project.postgresql import running_server  # noqa: E402
from tests.releases.releases import DIRECTORY, check_out, features, project_environment  # noqa: E402
from tests.support.postgresql import database_settings  # noqa: E402
from tests.support.source import ROOT  # noqa: E402


def fill(code: Path, database: dict[str, str]) -> None:
    environment = os.environ | project_environment(database, code)
    command = [sys.executable, "-m", "tests.releases.project.fill"]
    subprocess.run(command, env=environment, check=True)


def sqlite_dump(code: Path) -> str:
    name = str(code / "queue.sqlite3")
    fill(code, {"ENGINE": "django_mqlite.sqlite3", "NAME": name})
    with closing(sqlite3.connect(name)) as driver:
        dump = "".join(f"{statement}\n" for statement in driver.iterdump())
    return re.sub(r'"file \d+:\d+"', '"file 1:1"', dump)  # a test's file could get the same inode


def postgresql_dump(code: Path) -> str:
    """Return SQL that every supported server accepts: no settings, and no commands of psql."""
    with running_server() as server:
        fill(code, {**database_settings(str(server.directory)), "NAME": "postgres"})
        address = ("--host", server.directory, "--username=mqlite", "postgres")
        dump = server.run("pg_dump", "--inserts", "--no-owner", *address)
    dump = dump.replace(str(server.directory), "example")  # the host of the database's fingerprint
    noise = r"^(--.*|\\(un)?restrict .*|SET (?!check_function)\w+ = .*;|SELECT .*search_path.*)\n+"
    return re.sub(noise, "", dump, flags=re.MULTILINE).strip() + "\n"


def main(commit: str) -> None:
    (DIRECTORY / commit).mkdir(exist_ok=True)
    os.environ.update(features(commit))
    with TemporaryDirectory() as directory:
        code = check_out(commit, Path(directory))
        dumps = {"sqlite.sql": sqlite_dump(code), "postgresql.sql": postgresql_dump(code)}
    for name, dump in dumps.items():
        for path in (code, sysconfig.get_path("purelib"), sysconfig.get_path("stdlib"), ROOT):
            dump = dump.replace(f"{path}/", "")  # noqa: PLW2901 - in tracebacks
        # Tests must not mistake a recorded worker for a process of the machine that they run on.
        portable = dump.replace(boot_id(), str(UUID(int=0)))
        portable = portable.replace(f"celery@{socket.gethostname()}", "celery@example")
        (DIRECTORY / commit / name).write_text(portable, encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])

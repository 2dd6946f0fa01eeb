"""A project's own backup code never costs later commits.

These also run in the lane for PostgreSQL, the only one with both real processes and pysqlite3.
"""

import sqlite3
from contextlib import closing
from importlib.util import find_spec

import pytest

from django_mqlite.conf import sqlite_options
from tests.support.small_site import Sites

DJANGOS_ENGINE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": sqlite_options()}


@pytest.mark.parametrize("database", [{}, DJANGOS_ENGINE], ids=["engine", "sqlite_options"])
def test_all_rows_remain_after_each_kind_of_backup(subprocesses, tmp_path, database):
    has_two_libraries = not database and find_spec("pysqlite3")
    answers = {
        "copy_file()": "mqlite backup",
        "back_up()": "mqlite backup" if has_two_libraries else "None",
        "back_up(connection.Database)": "None",
    }
    with Sites() as sites:
        site = sites.start(tmp_path / "db", **database)
        assert site("save()") == "1"

        for backup, answer in answers.items():
            assert answer in site(backup)
            with closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as command:
                command.execute("INSERT INTO orders VALUES (2)")
            site("save()")

        assert site("connection.close(), copy_file(), back_up()") == "(None, None, None)"

    with closing(sqlite3.connect(tmp_path / "db.copy")) as copy:
        assert copy.execute("SELECT count(*) FROM orders").fetchall() == [(7,)]

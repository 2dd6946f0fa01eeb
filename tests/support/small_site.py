"""A site that runs each line of its input as Python: `-m tests.support.small_site DATABASE`."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from io import StringIO

import django
from django.conf import settings
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection


class Sites(ExitStack):
    """The processes of one test."""

    def start(self, path, *, launcher=(), **database):
        """Start a process; return a function that evaluates an expression in it."""
        database = {"ENGINE": "django_mqlite.sqlite3", "NAME": str(path), **database}
        command = [*launcher, sys.executable, "-m", __name__, json.dumps(database)]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        env = {**os.environ, "MQLITE_TEST_CURRENT_SQLITE": ""}  # keeps Python's own sqlite3
        process = self.enter_context(subprocess.Popen(command, env=env, text=True, **pipes))
        self.callback(process.kill)

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip() or process.stderr.read()

        evaluate.process = process
        return evaluate


def query(sql):
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()


def save():
    """Save an order, and return the number of orders."""
    query("CREATE TABLE IF NOT EXISTS orders (a)")
    query("INSERT INTO orders VALUES (1)")
    return len(query("SELECT * FROM orders"))


def copy_file():
    shutil.copy(connection.settings_dict["NAME"], f"{connection.settings_dict['NAME']}.copy")


def back_up(driver=sqlite3):
    name = connection.settings_dict["NAME"]
    with closing(driver.connect(name)) as source, closing(driver.connect(":memory:")) as target:
        source.backup(target)


def manage(*command):
    call_command(*command, stdout=(output := StringIO()))
    return " ".join(output.getvalue().split())


def checks():
    return {message.id: message.msg for message in run_checks()}


if __name__ == "__main__":
    sqlite3.dbapi2.sqlite_version_info = (3, 37, 0)  # so that the engine prefers any pysqlite3
    settings.configure(
        DATABASES={"default": json.loads(sys.argv[1])}, INSTALLED_APPS=["django_mqlite"]
    )
    django.setup()
    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except Exception as error:  # noqa: BLE001 - the test judges it
            print(repr(error), flush=True)

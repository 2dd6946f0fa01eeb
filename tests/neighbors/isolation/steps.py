"""Steps that the checks share."""

import shlex
import subprocess
import sys
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from typing import NamedTuple
from unittest import TestCase

from django.contrib.auth.models import User
from django.core.management import execute_from_command_line
from django.db import connection
from django.test import Client
from django_tenants.utils import schema_context

from django_mqlite.models import Message, Queue
from tests.support.pages import block_of, calls_of
from tests.support.waiting import PATIENCE, wait_until

from .recipes import source_of

TENANTS = ("globex", "acme")
"""acme acts, and globex must not notice. globex is first, so that its calls are ahead."""

MESSAGES = "SELECT * FROM public.mqlite_messages WHERE properties ->> 'schema' = 'globex'"
SCHEDULES = "public.mqlite_meta WHERE starts_with(key, 'runtime-schedule:')"
SHARED_ROWS = {
    "messages": MESSAGES,
    "steps": f"SELECT * FROM public.mqlite_steps WHERE run IN (SELECT id FROM ({MESSAGES}) AS m)",
    "schedules": f"SELECT * FROM {SCHEDULES} AND value ~ 'globex'",
}

_case = TestCase()
_case.maxDiff = None
# pytest does not rewrite the assertions of this process, and these show the values.
assert_equal, assert_in, assert_not_in = _case.assertEqual, _case.assertIn, _case.assertNotIn
assert_raises = _case.assertRaises


def sql(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None


def in_each_tenant(function):
    """Call the function with the name of each tenant, inside it; return the values by name."""
    values = {}
    for name in TENANTS:
        with schema_context(name):
            values[name] = function(name)
    return values


def rows_of_globex():
    """Return globex's whole rows as text, from the package's tables and from its own."""
    tables = sql("SELECT tablename FROM pg_tables WHERE schemaname = 'globex'")
    queries = SHARED_ROWS | {table: f"SELECT * FROM globex.{table}" for (table,) in tables}
    return {
        f"{name} {row}"
        for name, query in queries.items()
        for (row,) in sql(f"SELECT row_to_json(r)::text FROM ({query}) AS r")
    }


def assign_turns():
    """Do what the worker would do to new calls at any moment; return whether that is finished."""
    sql("SELECT public.mqlite_admit(name, 1, 1000) FROM public.mqlite_queues")
    return not sql("SELECT FROM public.mqlite_dedup WHERE starts_with(key, 'turn:')")


@contextmanager
def only_in_acme():
    """Run the block inside acme, and fail if it changes a row of globex."""
    wait_until(assign_turns, "the turns of new calls")
    before = rows_of_globex()
    assert any(row.startswith(("messages ", "schedules ")) for row in before), "globex has no work"
    with schema_context("acme"):
        yield
    assert_equal(rows_of_globex(), before, "the rows of globex have changed")


def recipe(page, containing, **names):
    """Run the page's Python block that contains the text, and return its variables."""
    exec(source_of(page, containing), names)
    return names


def console_recipe(page, number):
    """Run a command of the page's console block inside acme."""
    _python, _manage, *arguments = shlex.split(calls_of(block_of(page, "console"))[number].command)
    output = run_process(*arguments, "--yes")
    assert_equal(output.code, 0, output.text)


class Output(NamedTuple):
    code: int
    text: str


def through_tenant_command(arguments):
    schema = f"--schema={connection.schema_name}"
    return ["manage.py", "tenant_command", *map(str, arguments), schema]


def run_process(*arguments):
    """Run a command in a new process, through `tenant_command` for the active schema."""
    process = subprocess.run(
        [sys.executable, *through_tenant_command(arguments)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    return Output(process.returncode, process.stdout + process.stderr)


def mqlite(*arguments):
    """Run `mqlite` as run_process() does, but in this process."""
    command, text, code = through_tenant_command(["mqlite", *arguments]), StringIO(), 0
    with schema_context("public"), redirect_stdout(text), redirect_stderr(text):
        try:
            execute_from_command_line(command)
        except SystemExit as error:
            code = error.code
    assert code != 2, f"{command} is invalid: {text.getvalue()}"
    return Output(code, text.getvalue())


class Browser(Client):
    """The browser of a superuser, on the domain of a schema."""

    def __init__(self, schema):
        super().__init__(headers={"host": f"{schema}.localhost"})
        with schema_context(schema):
            self.force_login(User.objects.get(username="owner"))

    def request(self, **request):
        with schema_context("public"):  # or the request's tenant would stay active
            return super().request(**request)


def pause(queue="default"):
    Queue.objects.named(queue).pause()


def finished(result):
    return result.wait(PATIENCE)


def message_of(result):
    with schema_context("public"):
        return Message.objects.get(message_id=result.id)


def wait_for_state(result, state):
    wait_until(lambda: message_of(result).state == state, f"the call to be {state}")
    return result

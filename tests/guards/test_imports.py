"""A web process imports only what it needs: no worker, no command, and no library for them.

At its start, it also imports no store, no check, no page of the admin, and no rarely used verb.
"""

import json
import os
import re
import subprocess
import sys
from importlib.util import find_spec

import pytest

from django_mqlite.checks import registry
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

WEB_PROCESS = """
import sys
import django
django.setup()
from django.core.wsgi import get_wsgi_application
get_wsgi_application()
import django_mqlite.admin
from django_mqlite import enqueue, handler, periodic
from django_mqlite.models import Message, Queue
message = enqueue("jobs", {"order": 17}, delay=60)
assert Message.objects.cancel(message.pk)
assert Queue.objects.overview()
print(*sorted(sys.modules))
"""
FOR_WORKERS_AND_COMMANDS = (
    "django_mqlite.worker", "django_mqlite.management", "django_mqlite.http",
    "django_mqlite.testing", "django_mqlite.checks.doctor", "psutil", "cronsim", "cel", "msgspec",
    "uvicorn", "prometheus_client", "rich",
)  # fmt: skip

START = """
import dataclasses, json, sys
from django.core.wsgi import get_wsgi_application
from django.urls import reverse

generated, dataclass = [], dataclasses.dataclass
def recording(cls=None, **options):
    if cls is None:
        return lambda cls: recording(cls, **options)
    generated.append(f"{cls.__module__}.{cls.__name__}")
    return dataclass(cls, **options)
dataclasses.dataclass = recording

get_wsgi_application()
reverse("admin:django_mqlite_queue_changelist")
print(json.dumps({"modules": sorted(sys.modules), "dataclasses": generated}))
"""
AT_FIRST_USE = (
    "admin.bulk_actions", "admin.charts", "admin.overview", "admin.task_figures", "admin.task_form",
    "admin.task_runs", "checks.declarations", "checks.drift", "checks.middleware",
    "checks.postgresql", "checks.settings", "checks.sqlite", "doorbell.postgresql",
    "schedules.cron_spellings", "store.common", "store.move", "store.postgresql", "store.sqlite",
    "verbs.explain", "verbs.health", "verbs.retention", "verbs.schedule_statuses",
    "verbs.task_counts", "verbs.topic_filters", "verbs.workers",
)  # fmt: skip
MAX_MODULES = 153
"""Each module of the package adds about 0.3 ms to the start of every process."""
MAX_DATACLASSES = 12
"""Each adds about 0.6 ms, unless it comes from utils.lazy_dataclass and is not used at import."""

PARENTS_FIRST = """
import sys

def require_parent(event, arguments):
    if event == "import" and arguments[0].startswith("django_mqlite.store."):
        parent = arguments[0].rpartition(".")[0]
        assert parent == "django_mqlite.store" or parent in sys.modules, arguments[0]

sys.addaudithook(require_parent)
"""
FIRST_USES = {
    "doorbell": "from django_mqlite import doorbell; doorbell._module('postgresql')",
    "transactions": "from django_mqlite import transactions; transactions._module('postgresql')",
    "checks": "import django.core.checks; django.setup(); django.core.checks.run_checks()",
}

WORKER = """
import sys
import django

django.setup()
import django_mqlite.worker.processes.process
print(*sys.modules)
"""

WITHOUT_PSYCOPG = """
import sys

sys.modules["psycopg"] = sys.modules["psycopg2"] = None
import django
from django.core.management import call_command

django.setup()
call_command("check", databases=["default"])
import django_mqlite.management.commands.runworker
call_command("mqlite", "stats")
"""


def run(code, database):
    """Run the code in a new process of the test project, and return its output."""
    process = subprocess.run(
        [sys.executable, "-c", code],
        cwd=ROOT,
        env={**os.environ, **database.environment(), "DJANGO_SETTINGS_MODULE": "tests.settings"},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return process.stdout


def test_forbidden_modules_exist():
    """A misspelled or renamed module is never imported, so the next tests would miss it."""
    names = [*FOR_WORKERS_AND_COMMANDS, *(f"django_mqlite.{name}" for name in AT_FIRST_USE)]

    assert [name for name in names if find_spec(name) is None] == []


def test_web_process_imports_no_worker_and_no_library_for_it(database):
    database.queue("jobs")

    imported = set(run(WEB_PROCESS, database).split())

    assert "django_mqlite.verbs.sending.enqueue" in imported
    assert imported.intersection(FOR_WORKERS_AND_COMMANDS) == set()


def test_start_of_a_web_process_leaves_rare_code_for_its_first_use(database):
    start = json.loads(run(START, database))

    modules, dataclasses = (of_the_package(start[key]) for key in ("modules", "dataclasses"))
    assert {"admin.queues", "task_backend.backend", "verbs.enqueue"} <= modules
    assert modules.intersection(AT_FIRST_USE) == set()
    of_celery = {name for name in modules if name.startswith("celery")}
    assert of_celery == {"celery", "celery.apps", "celery.exceptions", "celery.models"}
    assert len(modules - of_celery) <= MAX_MODULES
    assert 0 < len(dataclasses) <= MAX_DATACLASSES


def of_the_package(names):
    prefix = "django_mqlite."
    return {name.removeprefix(prefix) for name in names if name.startswith(prefix)}


@pytest.mark.parametrize("code", FIRST_USES.values(), ids=FIRST_USES)
def test_store_is_imported_before_its_modules(database, code):
    """Otherwise the import deadlocks with a thread that imports the store at the same time."""
    run(PARENTS_FIRST + code, database)


def test_worker_imports_at_its_start_what_the_verbs_import_later(database):
    """An upgrade may replace the files while the worker runs."""
    deferred = {
        f"{package}.{name}"
        for package in ("verbs", "schedules")
        for path in (ROOT / "django_mqlite" / package).glob("*.py")
        for name in re.findall(r"^ +from \.(\w+) import .*PLC0415", path.read_text(), re.MULTILINE)
    }

    imported = of_the_package(run(WORKER, database).split())

    assert "verbs.routing" in deferred
    assert deferred - imported == set()


def test_sqlite_project_needs_no_psycopg(database):
    database.queue("jobs")

    assert "jobs" in run(WITHOUT_PSYCOPG, database)


def test_every_check_is_in_the_registry():
    defined = {
        f"{path.stem}.{name}"
        for path in (ROOT / "django_mqlite" / "checks").glob("*.py")
        for name in re.findall(r"^def (check_\w+)\(.*\*\*_: Any", path.read_text(), re.MULTILINE)
    }

    assert defined == {*registry.CONFIGURATION_CHECKS, *registry.DATABASE_CHECKS}

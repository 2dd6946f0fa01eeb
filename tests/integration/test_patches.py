"""The foreign code that the package changes. Each new entry belongs in reference/patches.md."""

import shutil
from ast import literal_eval
from contextlib import ExitStack

import pytest

from tests.support.quick_start import new_project
from tests.support.source import ROOT
from tests.support.workers import IS_POSTGRESQL

pytestmark = [pytest.mark.rule("11.11"), pytest.mark.usefixtures("subprocesses")]

SETTINGS = """
import shop.patches
from django_mqlite.conf import sqlite_options

ALLOWED_HOSTS = ["*"]
MQLITE["MAIL_BACKEND"] = "django.core.mail.backends.locmem.EmailBackend"
PLAIN = {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "other.sqlite3"}
WAL = PLAIN | {"OPTIONS": {"init_command": "PRAGMA journal_mode=WAL"}}
"""

TASKS = """
import subprocess, time
from django_mqlite.models import Message
from shop.patches import patches

@task
def audit():
    while Message.objects.filter(queue="mqlite-mail").exists():
        time.sleep(0.01)
    subprocess.run(["true"])
    print("patches:", patches())
"""

WEB = """
from django.core.mail import EmailMessage
from django.test import Client
from django_mqlite.mail import EmailBackend
from shop.tasks import audit, patches

assert Client().get("/admin/login/").status_code == 200
EmailBackend().send_messages([EmailMessage(to=["ann@example.com"])])
audit.enqueue()
print(patches())
"""

FILE_HOOK = "audit file_access"
OF_ANY_WORKER = {
    "BaseProcess.start",
    "Handler.format",
    "Logger.callHandlers",
    "Popen.__init__",
    "caches._connections",
}
OF_SQLITE = {
    "CursorWrapper.__iter__",
    "CursorWrapper.executemany",
    "DatabaseWrapper.get_connection_params",
    "BaseDatabaseWrapper.set_autocommit",
    "Handler.handle",
}
SESSIONS = "DatabaseWrapper.get_new_connection"
FILTERS = {"filter django.dispatch", "filter django.tasks", "filter django_tasks"}


@pytest.fixture
def project(tmp_path):
    def project(settings=""):
        settings = SETTINGS + settings + "\n"
        walk = stack.enter_context(new_project(tmp_path, settings, on_postgresql=IS_POSTGRESQL))
        shutil.copy(ROOT / "tests/support/patches.py", tmp_path / "shop")
        walk.append("shop/tasks.py", TASKS)
        walk.manage("migrate")
        return walk

    with ExitStack() as stack:
        yield project


def of_web(walk):
    return set(literal_eval(walk.evaluate(WEB)))


def of_worker(walk):
    output = walk.manage("runworker", "--burst", "--threads=2")
    assert "was sent to 1 of 1" in output
    return set(literal_eval(output.partition("patches: ")[2].splitlines()[0]))


def test_ordinary_project_has_only_these_patches(project):
    walk = project()
    web = set() if IS_POSTGRESQL else {FILE_HOOK}
    of_database = {SESSIONS} if IS_POSTGRESQL else OF_SQLITE

    assert of_web(walk) == web
    assert of_worker(walk) == web | OF_ANY_WORKER | of_database | FILTERS


@pytest.mark.parametrize(
    ("database", "is_protected"),
    [
        ("WAL", False),
        ("PLAIN | {'OPTIONS': sqlite_options()}", True),
        ("WAL; MQLITE['WORKERS_PER_DATABASE'] = True", True),
    ],
    ids=["unrelated", "sqlite_options", "workers per database"],
)
def test_other_file_is_protected_only_if_the_package_is_involved(project, database, is_protected):
    walk = project(f"DATABASES['other'] = {database}")
    hooks = {FILE_HOOK} if is_protected or not IS_POSTGRESQL else set()
    of_connection = {"other.__class__", "other.creation.clone_test_db"} if is_protected else set()

    assert of_web(walk) == hooks | of_connection


@pytest.mark.sqlite_only("the queue is in a file")
def test_queue_on_djangos_engine_is_protected(project):
    walk = project("DATABASES['default'] = WAL")

    assert of_web(walk) >= {FILE_HOOK, "default.__class__", "default.creation.clone_test_db"}


@pytest.mark.any_database
def test_tables_in_another_file_are_protected_and_can_be_inspected(project):
    walk = project("DATABASES['other'] = WAL")

    walk.manage("migrate", "--database=other", "django_mqlite")

    assert "class MqliteMessages(" in walk.manage("inspectdb", "--database=other")
    assert of_web(walk) >= {FILE_HOOK, "other.__class__"}


def test_reference_names_each_patch():
    page = (ROOT / "docs/reference/patches.md").read_text()

    for name in (SESSIONS, *OF_ANY_WORKER, *OF_SQLITE, *FILTERS):
        assert name.removeprefix("filter ").removeprefix("DatabaseWrapper.") in page

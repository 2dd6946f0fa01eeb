"""The everyday commands of an established site, before and after the Quick start's lines."""

import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.support import quick_start
from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.exhaustive

SETTINGS = """
import environ
import structlog
from django.conf import global_settings

environ.Env.read_env(BASE_DIR / ".env", overwrite=True)
DATABASES = {"default": environ.Env().db()}
CACHES = {"default": environ.Env().cache()}
INSTALLED_APPS += [
    "books", "auditlog", "cachalot", "corsheaders", "dbbackup", "debug_toolbar",
    "django_db_logger", "django_extensions", "django_filters", "django_migration_linter",
    "django_structlog", "health_check", "import_export", "rest_framework", "reversion", "silk",
    "simple_history",
]
MIDDLEWARE = [
    "corsheaders.middleware.CorsMiddleware",
    "whitenoise.middleware.WhiteNoiseMiddleware",
    "debug_toolbar.middleware.DebugToolbarMiddleware",
    *MIDDLEWARE,
    "silk.middleware.SilkyMiddleware",
    "auditlog.middleware.AuditlogMiddleware",
    "django_structlog.middlewares.RequestMiddleware",
    "reversion.middleware.RevisionMiddleware",
    "simple_history.middleware.HistoryRequestMiddleware",
]
ROOT_URLCONF = "books.urls"
STATIC_ROOT = BASE_DIR / "static"
STORAGES = {**global_settings.STORAGES}
STORAGES["dbbackup"] = {**STORAGES["default"], "OPTIONS": {"location": BASE_DIR / "backups"}}
INTERNAL_IPS = ["127.0.0.1"]
AUDITLOG_DISABLE_ON_RAW_SAVE = True
AUDITLOG_INCLUDE_ALL_MODELS = True
AUDITLOG_EXCLUDE_TRACKING_MODELS = ["silk"]
CORS_ALLOWED_ORIGINS = ["http://localhost:3000"]
DEBUG_TOOLBAR_CONFIG = {"IS_RUNNING_TESTS": False}
MIGRATION_LINTER_OPTIONS = {"exclude_apps": [app.split(".")[-1] for app in INSTALLED_APPS]}
MIGRATION_LINTER_OPTIONS["exclude_apps"].remove("books")
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"db": {"class": "django_db_logger.db_log_handler.DatabaseLogHandler"}},
    "loggers": {"books": {"handlers": ["db"], "level": "INFO"}},
}
structlog.configure(logger_factory=structlog.stdlib.LoggerFactory())
SILENCED_SYSTEM_CHECKS = ["mqlite.W001"]  # the system's SQLite
"""
TEST_SETTINGS = """
from .settings import *

CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
"""

ALL = r".+"
SCRIPT = [  # each command, and the part of its output that must stay the same
    ("manage.py reset_db --noinput", None),
    ("manage.py clear_cache", ALL),
    ("manage.py migrate", r"Applying books.*"),
    ("manage.py check", ALL),
    ("manage.py makemigrations --check books", ALL),
    ("manage.py lintmigrations --no-cache", r"\(books.*|Erroneous migrations: \d+"),
    ("manage.py collectstatic --noinput", r"static files? copied"),
    ("manage.py show_urls", r"/books/.*"),
    ("manage.py sqldsn --quiet", ALL),
    ("manage.py runscript browse --script-args Emma", ALL),
    ("manage.py dbbackup --compress", r"\.[\w.]+\.gz"),
    ("manage.py runscript browse --script-args Ulysses", ALL),
    ("manage.py dbrestore --uncompress --noinput", r"Using connector.*"),
    ("manage.py runscript report", ALL),
    ("manage.py dumpdata --natural-foreign -e contenttypes -e auth.permission -o all.json", None),
    ("manage.py flush --noinput", None),
    ("manage.py loaddata all.json", r"Installed"),
    ("manage.py silk_clear_request_log", None),
    ("manage.py runscript report", ALL),
    ("manage.py test --noinput --parallel 2 --settings mysite.testing", r"Ran \d+ tests"),
    ("-m pytest -n 2 --ds mysite.testing books/tests.py", r"\d+ passed"),
    ("manage.py drop_test_database --noinput", None),
]

TASKS = """
import logging

from django_mqlite import task

from books.models import Book


@task(atomic=True)
def add_book(title):
    logging.getLogger("books").info("Added %s", Book.objects.create(title=title))
"""


def create_site(project):
    name, host = project.database["NAME"], project.database.get("HOST")
    url = f"postgres://mqlite@/{host}/{name}" if IS_POSTGRESQL else f"sqlite:///{name}"
    project.run("-m", "django", "startproject", "mysite", ".")
    project.run("manage.py", "startapp", "shop")
    shutil.copytree(Path(__file__).with_name("established"), project.directory / "books")
    project.append(".env", f"DATABASE_URL={url}\nCACHE_URL=filecache://{project.directory}/cache\n")
    project.append("mysite/settings.py", SETTINGS)
    project.append("mysite/testing.py", TEST_SETTINGS)
    project.run("manage.py", "makemigrations", "books")


def follow_quick_start(project):
    for line in quick_start.SETTINGS.text.splitlines(keepends=True):
        if not (IS_POSTGRESQL and "only on SQLite" in line):
            project.append("mysite/settings.py", line)
    project.append("shop/tasks.py", TASKS)
    project.run("manage.py", "migrate")


def run_script(project):
    """Return the results of the commands, all of which must succeed."""
    results = []
    for command, pattern in SCRIPT:
        output = project.run(*shlex.split(command))
        if pattern is not None:
            assert re.search(pattern, output), (command, output)
            results += [f"{command}: {line}" for line in re.findall(pattern, output)]
    return [re.sub(r"\d+ silenced", "", line) for line in results]


def test_everyday_commands_give_the_same_results(project):
    create_site(project)
    before = run_script(project)
    assert "manage.py runscript report: cached: True" in before

    follow_quick_start(project)

    assert "Traceback" not in project.visit("established")
    assert run_script(project) == before

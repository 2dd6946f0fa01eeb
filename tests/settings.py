"""Django settings of the test suite: one database per test process, which is deleted afterwards.

MQLITE_TEST_ENGINE is the engine: by default the package's own, in other lanes Django's for SQLite
or "postgresql" or "libsql", for which a server is started unless MQLITE_TEST_LIBSQL_URL names one.

A process that a test starts finds the same directory through the environment; it works on the
test's own database when the test hands it over in MQLITE_TEST_DATABASE.
"""

import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from django_mqlite.conf import sqlite_options
from tests.support import postgresql, sqld

OWN_ENGINE = "django_mqlite.sqlite3"
ENGINE = os.environ.get("MQLITE_TEST_ENGINE", OWN_ENGINE)

if "MQLITE_TEST_DIRECTORY" not in os.environ:
    # Kept in a name, because the directory goes when this object does.
    _directory = TemporaryDirectory(prefix="mqlite-tests-", ignore_cleanup_errors=os.name == "nt")
    os.environ["MQLITE_TEST_DIRECTORY"] = _directory.name

DIRECTORY = Path(os.environ["MQLITE_TEST_DIRECTORY"])

UNSYNCED = {"synchronous": "NORMAL"}
"""Commits do not wait for the disk. The tests of durability use databases of their own."""


def _sqlite() -> dict[str, Any]:
    return {
        "ENGINE": ENGINE,
        "NAME": os.environ.get("MQLITE_TEST_DATABASE", str(DIRECTORY / "db.sqlite3")),
        "OPTIONS": UNSYNCED if ENGINE == OWN_ENGINE else sqlite_options(**UNSYNCED),
        # A file, or Django would test in memory. pytest-django adds the xdist worker's name to it.
        "TEST": {"NAME": str(DIRECTORY / "test.sqlite3")},
    }


def _postgresql() -> dict[str, Any]:
    return {
        **postgresql.database_settings(postgresql.socket_directory()),
        "NAME": os.environ.get("MQLITE_TEST_DATABASE", "mqlite"),
    }


def _libsql() -> dict[str, Any]:
    if "MQLITE_TEST_LIBSQL_URL" not in os.environ:
        os.environ["MQLITE_TEST_LIBSQL_URL"] = sqld.create_database()
    address = os.environ.get("MQLITE_TEST_DATABASE") or os.environ["MQLITE_TEST_LIBSQL_URL"]
    return {"ENGINE": "django_mqlite.libsql", "NAME": address, "TEST": {"NAME": address}}


DATABASES = {"default": {"postgresql": _postgresql, "libsql": _libsql}.get(ENGINE, _sqlite)()}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django_mqlite",
]
if "MQLITE_TEST_CORE_ONLY" not in os.environ:
    INSTALLED_APPS += ["django_mqlite.workflows", "django_mqlite.celery"]
    SILENCED_SYSTEM_CHECKS = ["mqlite.W040"]  # only single tests have a Celery project
if ENGINE == "libsql":
    SILENCED_SYSTEM_CHECKS = ["mqlite.W008", "mqlite.W040"]  # the server has its defaults
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
        },
    },
]

# Any queue: tests create their own.
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend", "QUEUES": []}}

ROOT_URLCONF = "tests.urls"
SECRET_KEY = "not a secret"
STATIC_URL = "static/"
USE_TZ = True
# The real hashers are slow on purpose.
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]

"""Django settings of the benchmarks: one file in a temporary directory."""

import json
import os
import sys
from pathlib import Path
from tempfile import gettempdir

OWN_ENGINE = "django_mqlite.sqlite3"
DIRECTORY = Path(os.environ.get("MQLITE_BENCHMARK_DIRECTORY", gettempdir()))
SYNCHRONOUS = os.environ.get("MQLITE_BENCHMARK_SYNCHRONOUS", "FULL")

DATABASES = {
    "default": {
        "ENGINE": OWN_ENGINE,
        "NAME": str(DIRECTORY / "benchmark.sqlite3"),
        "OPTIONS": {"synchronous": SYNCHRONOUS},
    }
}
if "MQLITE_BENCHMARK_POSTGRESQL" in os.environ:
    DATABASES["default"] = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ["MQLITE_BENCHMARK_POSTGRESQL"],
        "NAME": os.environ.get("MQLITE_BENCHMARK_DATABASE", "postgres"),
        "USER": "mqlite",
        "CONN_MAX_AGE": None,
    }
if address := os.environ.get("MQLITE_BENCHMARK_LIBSQL"):
    DATABASES["default"] = {"ENGINE": "django_mqlite.libsql", "NAME": address}
INSTALLED_APPS = [
    "django_mqlite",
    "benchmarks",
    "django.contrib.auth",
    "django.contrib.contenttypes",
]
if os.environ.get("MQLITE_BENCHMARK_WORKFLOWS"):
    INSTALLED_APPS.append("django_mqlite.workflows")
ALLOWED_HOSTS = ["testserver"]
TASKS = {
    "default": {
        "BACKEND": "django_mqlite.task_backend.MqliteBackend",
        "QUEUES": ["default", "noop"],
    }
}
if "MQLITE_BENCHMARK_SCHEDULES" in os.environ:
    MQLITE = {"SCHEDULES": json.loads(os.environ["MQLITE_BENCHMARK_SCHEDULES"])}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SECRET_KEY = "not a secret"
SILENCED_SYSTEM_CHECKS = ["mqlite.W001"]
USE_TZ = True
LOGGING = {
    "version": 1,
    "loggers": {
        "django_mqlite": {"level": os.environ.get("MQLITE_BENCHMARK_LOG_LEVEL", "CRITICAL")}
    },
}
if os.environ.get("MQLITE_BENCHMARK_PARSER") == "h11":
    sys.modules["httptools"] = None  # uvicorn then parses requests with h11

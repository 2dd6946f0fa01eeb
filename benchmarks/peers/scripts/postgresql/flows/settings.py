"""The project of django-mqlite. libpq's environment variables name the server."""

import os

from starts import DIRECTORY

DATABASES = {
    "default": {
        "postgresql": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": os.environ["PGDATABASE"],
            "CONN_MAX_AGE": None,
        },
        "sqlite": {"ENGINE": "django_mqlite.sqlite3", "NAME": DIRECTORY / "mqlite.sqlite3"},
    }[os.environ["PEER_DATABASE"]]
}
INSTALLED_APPS = ["django_mqlite", "django_mqlite.workflows", "flows"]
SECRET_KEY = "not a secret"
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
MQLITE = {"QUEUES": {"default": {}}}

# By default, Celery and DBOS log no line for each step or child.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "loggers": {"django_mqlite": {"level": "WARNING", "handlers": ["console"]}},
}

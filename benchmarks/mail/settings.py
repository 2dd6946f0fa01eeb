"""A new project with DEBUG off, on the benchmark's database, that sends mail to its server."""

import os

from benchmarks.settings import DATABASES, SECRET_KEY  # noqa: F401

INSTALLED_APPS = ["django_mqlite"]
TIME_ZONE = "UTC"
LOGGING = {  # the line about each mail is written, but not to the terminal
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {
        "file": {"class": "logging.FileHandler", "filename": os.devnull},
        "problems": {"class": "logging.StreamHandler", "level": "WARNING"},
    },
    "loggers": {"django_mqlite": {"handlers": ["file", "problems"], "level": "INFO"}},
}

BACKEND = os.environ["MQLITE_BENCHMARK_MAIL_BACKEND"]
HOST, PORT = "127.0.0.1", int(os.environ["MQLITE_BENCHMARK_MAIL_PORT"])
USER, PASSWORD = "shop", "not a secret"

OPTIONS = {"host": HOST, "port": PORT, "use_tls": True, "username": USER, "password": PASSWORD}
MAILERS = {"default": {"BACKEND": BACKEND, "OPTIONS": OPTIONS}}

"""Django settings of the worker processes that tests start, adjusted by MQLITE_TEST_* variables."""

import json
import os

from django_mqlite.conf import sqlite_options
from django_mqlite.logs import MessageFilter
from tests.settings import DATABASES as TEST_DATABASES
from tests.settings import ENGINE, OWN_ENGINE
from tests.support.waiting import HOUR

_options = {
    "timeout": float(os.environ.get("MQLITE_TEST_TIMEOUT", "5")),
    "synchronous": os.environ.get("MQLITE_TEST_SYNCHRONOUS", "FULL"),
}
OPTIONS = _options if ENGINE == OWN_ENGINE else sqlite_options(**_options)
if "MQLITE_TEST_MAX_PAGES" in os.environ:
    limit = f"PRAGMA max_page_count={int(os.environ['MQLITE_TEST_MAX_PAGES'])}"
    OPTIONS["init_command"] = f"{OPTIONS.get('init_command', '')}; {limit}"
if ENGINE == "postgresql":
    OPTIONS = {"connect_timeout": 5}
if ENGINE == "libsql":
    OPTIONS = {}
if "MQLITE_TEST_POOL" in os.environ:
    OPTIONS["pool"] = True
DATABASES = {"default": {**TEST_DATABASES["default"], "OPTIONS": OPTIONS}}
if "MQLITE_TEST_PLAIN_OPTIONS" in os.environ:
    _plain = json.loads(os.environ["MQLITE_TEST_PLAIN_OPTIONS"])
    DATABASES["default"] |= {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": _plain}
if "MQLITE_TEST_PROXY_PORT" in os.environ:
    DATABASES["default"] |= {"HOST": "127.0.0.1", "PORT": os.environ["MQLITE_TEST_PROXY_PORT"]}
if "MQLITE_TEST_ROLE" in os.environ:
    DATABASES["default"]["USER"] = os.environ["MQLITE_TEST_ROLE"]
if "MQLITE_TEST_MOVE_FROM" in os.environ:
    DATABASES["sqlite"] = {"ENGINE": OWN_ENGINE, "NAME": os.environ["MQLITE_TEST_MOVE_FROM"]}
DEBUG = "MQLITE_TEST_DEBUG" in os.environ
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["django_mqlite", "tests.support.worker_app"]
SECRET_KEY = os.environ.get("MQLITE_TEST_SECRET_KEY", "not a secret")
SILENCED_SYSTEM_CHECKS = ["mqlite.W001"]
SILENCED_SYSTEM_CHECKS += ["mqlite.W035", "mqlite.I001"]  # single tests import further modules
if ENGINE in ("postgresql", "libsql"):
    SILENCED_SYSTEM_CHECKS += ["mqlite.W008"]  # the tests' server runs with fsync=off
USE_TZ = True

# The queue "default" is declared nowhere else.
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}

MQLITE = {
    "QUEUES": {
        "jobs": {"backoff_base": 0},
        "more-jobs": {},
        "groups": {"ordering_mode": "group_fifo", "backoff_base": 0},
        "strict": {"ordering_mode": "strict_fifo", "backoff_base": 0},
        "atomic": {"backoff_base": 0},
        "async": {},
        "noop": {},
        "nobody": {},  # has no handler
        **{
            f"fork-{name}": {"lock_duration": HOUR}
            for name in ("plain", "atomic", "async", "thread", "to-thread")
        },
        "stand-by": {"lock_duration": HOUR},
        **{
            name: {"backoff_base": 0}
            for name in (
                *("holds", "stalls", "grow", "limited", "blocks", "says", "says-async"),
                *("noop-async", "opens", "wanders"),
            )
        },
    },
    **json.loads(os.environ.get("MQLITE_TEST_OPTIONS", "{}")),
}

if "MQLITE_TEST_NO_LOGGING" not in os.environ:
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "filters": {"mqlite": {"()": MessageFilter}},
        "formatters": {
            "plain": {"format": "%(levelname)s %(message)s"},
            "message": {"format": "shop %(queue)s#%(id)s %(message)s"},
        },
        "handlers": {
            "stderr": {"class": "logging.StreamHandler", "formatter": "plain"},
            "shop": {
                "class": "logging.StreamHandler",
                "formatter": "message",
                "filters": ["mqlite"],
            },
        },
        "loggers": {
            "django_mqlite": {"handlers": ["stderr"], "level": "INFO"},
            "shop": {"handlers": ["shop"], "level": "INFO"},
        },
    }

"""Settings of the project. MQLITE_TEST_LEASE is the lease of every queue, in seconds."""

import os

from tests.support.worker_settings import *  # noqa: F403
from tests.support.worker_settings import DATABASES, INSTALLED_APPS

INSTALLED_APPS = [
    *(app for app in INSTALLED_APPS if app != "tests.support.worker_app"),
    *("django_mqlite.workflows", "django_mqlite.celery", "tests.disturbances.project"),
]
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
CELERY_TASK_DEFAULT_QUEUE = "default"
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}
}

_queue = {"lock_duration": float(os.environ["MQLITE_TEST_LEASE"]), "retain_completed": "1h"}
MQLITE = {
    "QUEUES": {
        **dict.fromkeys(
            ["default", "default-async", "default-atomic", "held", "held-atomic"], _queue
        ),
        **dict.fromkeys(["neighbor", "neighbor-atomic", "frozen"], _queue),
        "ordered": {**_queue, "ordering_mode": "group_fifo", "max_in_flight": 2},
        "groups": {**_queue, "ordering_mode": "group_fifo"},
    },
    "HANDLERS": ["tests.disturbances.project.tasks"],
    "MIDDLEWARE": ["tests.disturbances.project.actions.HoldBeforeTransaction"],
}

if os.environ.get("MQLITE_TEST_DEFAULT_ENGINE"):
    DATABASES["default"].update(ENGINE="django.db.backends.sqlite3", OPTIONS={})

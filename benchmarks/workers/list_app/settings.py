"""The benchmarks' settings with this app, and with persistent connections."""

from benchmarks.settings import *  # noqa: F403
from benchmarks.settings import DATABASES, INSTALLED_APPS, TASKS

DATABASES["default"]["CONN_MAX_AGE"] = None
INSTALLED_APPS.append("benchmarks.workers.list_app")
TASKS["default"]["QUEUES"] = []

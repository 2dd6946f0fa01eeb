"""The shop's mail settings, with one schedule and the app that follows the test's clock."""

from tests.support import worker_settings

from .settings import *  # noqa: F403
from .settings import MQLITE

INSTALLED_APPS = worker_settings.INSTALLED_APPS
MQLITE = {**MQLITE, **worker_settings.MQLITE, "SCHEDULES": {"s": {"every": 1, "queue": "noop"}}}

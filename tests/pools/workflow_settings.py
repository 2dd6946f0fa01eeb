"""Settings of the workers that run stopped.py."""

from .settings import *  # noqa: F403
from .settings import INSTALLED_APPS, app

INSTALLED_APPS = [*INSTALLED_APPS, "django_mqlite.workflows"]

app.conf.include = ["tests.pools.stopped"]

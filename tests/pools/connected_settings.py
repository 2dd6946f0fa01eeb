"""Settings of the workers that run connected.py."""

from .settings import *  # noqa: F403
from .settings import MQLITE, app

MQLITE = {**MQLITE, "TASK_MODULES": ["tests.pools.connected"]}
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
    "connected": {"BACKEND": "tests.pools.connected.ConnectedCache"},
}

app.conf.include = ["tests.pools.connected"]

"""Settings of the workers that run browsing.py."""

from .settings import *  # noqa: F403
from .settings import INSTALLED_APPS, MQLITE, app

INSTALLED_APPS = [*INSTALLED_APPS, "django_mqlite.workflows"]
MQLITE = {
    **MQLITE,
    "MAIL_BACKEND": "django.core.mail.backends.locmem.EmailBackend",
    "TASK_MODULES": ["tests.pools.browsing"],
}

app.conf.include = ["tests.pools.browsing"]

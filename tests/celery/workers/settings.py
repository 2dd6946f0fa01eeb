"""Settings of the workers that run the Celery project."""

from tests.support.worker_settings import *  # noqa: F403
from tests.support.worker_settings import INSTALLED_APPS

from .project import app

INSTALLED_APPS = [*INSTALLED_APPS, "django_mqlite.celery"]

app.set_default()

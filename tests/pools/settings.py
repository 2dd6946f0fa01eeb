"""Settings of the workers that run project.py."""

from tests.celery.workers.settings import *  # noqa: F403
from tests.celery.workers.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.pools"]
FORCE_SCRIPT_NAME = "/shop/"
LOGGING = {  # disable_existing_loggers is on by default
    "version": 1,
    "filters": {"mqlite": {"()": "django_mqlite.logs.MessageFilter"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "filters": ["mqlite"]}},
    "root": {"handlers": ["stderr"], "level": "INFO"},
}

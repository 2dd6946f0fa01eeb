"""The benchmarks' database in a project with the admin and all optional apps."""

from benchmarks import settings
from tests.settings import *  # noqa: F403

ALLOWED_HOSTS, DATABASES = settings.ALLOWED_HOSTS, settings.DATABASES

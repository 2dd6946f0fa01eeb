"""The example project, which has only tasks, with some more that fail."""

from example_project.settings import *  # noqa: F403
from example_project.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.integration.task_words"]
ALLOWED_HOSTS = ["testserver"]

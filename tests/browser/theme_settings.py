"""The example project under an admin theme with its default settings."""

import os

from .settings import *  # noqa: F403
from .settings import INSTALLED_APPS

INSTALLED_APPS = [os.environ["MQLITE_TEST_THEME"], *INSTALLED_APPS]

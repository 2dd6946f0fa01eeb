"""The example project without its handlers, so that it has only tasks."""

from example_project.settings import *  # noqa: F403
from example_project.settings import MQLITE

MQLITE = {**MQLITE, "HANDLERS": []}

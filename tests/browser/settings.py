"""The example project with a handler, so that its admin has the pages of plain messages too."""

from example_project.settings import *  # noqa: F403
from example_project.settings import MQLITE

MQLITE["HANDLERS"] = ["tests.browser.handlers"]
MQLITE["QUEUES"]["order-events"]["retain_completed"] = 3_600

"""The settings of the workers in a project that has psycopg2 instead of psycopg 3."""

import os
import sys

from tests.support.worker_settings import *  # noqa: F403
from tests.support.worker_settings import DATABASES, MQLITE, OWN_ENGINE

sys.modules["psycopg"] = None

if "MQLITE_TEST_QUEUE_FILE" in os.environ:
    DATABASES["queue"] = {"ENGINE": OWN_ENGINE, "NAME": os.environ["MQLITE_TEST_QUEUE_FILE"]}
    DATABASE_ROUTERS = ["django_mqlite.routers.MqliteRouter"]
    MQLITE["DATABASE"] = "queue"

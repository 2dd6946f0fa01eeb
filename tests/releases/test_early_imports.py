"""Projects import these modules in `apps.py` or `asgi.py`, before Django has loaded any model."""

import subprocess
import sys

from tests.support.source import ROOT

PROGRAM = """
from django.conf import settings

from django_mqlite import *

settings.configure()

from django_mqlite import task
from django_mqlite import (
    client, conf, exceptions, fields, limits, logs, managers, message, middleware, progress,
    routers, schedules, signals, timing, transactions, types,
)
from django_mqlite.mail import *
from django_mqlite.task_backend import *
"""


def test_public_names_can_be_imported_before_django_is_set_up(subprocesses):
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert process.returncode == 0, process.stderr

"""Tasks with limits, and receivers that a worker connects if it imports this module."""

import os
import re
import subprocess
import sys
import time

from celery import signals
from celery.utils.log import get_task_logger
from django.db import connection

from .project import note, task

WORKER_SIGNALS = (
    "celeryd_init", "worker_init", "celeryd_after_setup", "worker_process_init", "worker_ready",
    "worker_shutting_down", "worker_process_shutdown", "worker_shutdown",
)  # fmt: skip

SIGNALS, SENTRY = "MQLITE_TEST_CELERY_SIGNALS", "MQLITE_TEST_CELERY_SENTRY"


def record(signal, **_):
    note(f"{os.getpid()} {signal.name}")


def start_sentry(**_):
    import sentry_sdk  # noqa: PLC0415 - only in the worker
    from sentry_sdk.transport import Transport  # noqa: PLC0415

    class Notes(Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                errors = event.get("exception", {}).get("values", [{}])
                note(f"sentry {errors[-1].get('type')} {event['contexts']['trace']['trace_id']}")

    sentry_sdk.init(dsn="http://key@localhost/1", transport=Notes)


if SIGNALS in os.environ:
    for name in WORKER_SIGNALS:
        getattr(signals, name).connect(record)
if SENTRY in os.environ:
    signals.celeryd_init.connect(start_sentry)


@task
def is_unobserved():
    get_task_logger(__name__).warning("a task's warning")
    return not signals.task_prerun.receivers and "a secret result"


@task
def block(how):
    note(f"block {how}")
    WAYS[how]()


@task(time_limit=0.2)
def spin():
    while True:
        pass


def query():
    with connection.cursor() as cursor:
        cursor.execute(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n) SELECT count(*) FROM n"
        )


WAYS = {
    "loop": spin.run,
    "query": query,
    "subprocess": lambda: subprocess.run(
        [sys.executable, "-c", "import time; time.sleep(3600)"], check=False
    ),
    "sleep": lambda: time.sleep(3600),
    "interpreter": lambda: re.match(r"(a+)+b", "a" * 99),
}

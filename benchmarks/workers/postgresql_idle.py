"""How many statements does an idle worker send to PostgreSQL, while the site keeps committing?

The server logs every statement of the workers, including BEGIN and COMMIT.
"""

import re
import time
from contextlib import ExitStack
from pathlib import Path

from django.db import connection

from benchmarks.measure import Row
from benchmarks.processes import count_workers, running_worker, wait_until
from django_mqlite.worker.upkeep.reaper import IDLE_AFTER, IDLE_INTERVAL


def run() -> list[Row]:
    with connection.cursor() as cursor:  # it applies only to new sessions
        cursor.execute("ALTER DATABASE postgres SET log_statement = 'all'")
    return [{"name": f"workers: {n}", "statements/s each": round(rate(n), 2)} for n in (1, 12)]


def rate(workers: int) -> float:
    with ExitStack() as stack, connection.cursor() as cursor:
        processes = [stack.enter_context(running_worker()) for _ in range(workers)]
        wait_until(lambda: count_workers() == workers, processes[0])
        time.sleep(IDLE_AFTER + 3)
        before, end = count_statements(), time.monotonic() + IDLE_INTERVAL
        while time.monotonic() < end:
            cursor.execute("SELECT txid_current()")
            time.sleep(0.1)
        return (count_statements() - before) / IDLE_INTERVAL / workers


def count_statements() -> int:
    log = Path(connection.settings_dict["HOST"], "log")
    return len(re.findall(rb"LOG:  (?:statement:|execute )", log.read_bytes()))

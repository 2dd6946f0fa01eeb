"""What do pages, commands and hooks cost with three million kept results?

Times the operations of rule 11.8 with a quarter of the results and with all, in milliseconds. Each
figure is the faster of two runs, so the cache is warm. MQLITE_BENCHMARK_RESULTS sets the number.
"""

import logging
import os

from celery import Celery
from django.db import connection

from benchmarks.measure import Row, timed
from django_mqlite.models import Queue
from tests.support.old_site import OldSite

RESULTS = int(os.environ.get("MQLITE_BENCHMARK_RESULTS", "3000000"))

AFTER_FILL = {"sqlite": "PRAGMA wal_checkpoint(TRUNCATE)", "postgresql": "VACUUM ANALYZE"}


def run() -> list[Row]:
    Celery(fixups=[], task_always_eager=True).set_default()  # passes the system checks
    logging.disable()  # the site's failed tasks log errors
    site = OldSite()
    rows: dict[str, Row] = {}
    for results in (RESULTS // 4, RESULTS):
        site.grow_to(results)
        with connection.cursor() as cursor:
            cursor.execute(AFTER_FILL[connection.vendor])
        os.sync()  # keep the writes of the setup out of the measurement
        first, second = measure(site), measure(site)
        for name, spent in first.items():
            row = rows.setdefault(name, {"name": name})
            row[f"{results:,} results"] = round(min(spent, second[name]) / 1000)
    return list(rows.values())


def measure(site: OldSite) -> dict[str, float]:
    site.add_work()
    operations = site.operations() | {"exact counts": Queue.objects.stats}
    return {name: timed(operation)[0] for name, operation in operations.items()}

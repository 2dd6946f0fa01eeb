"""How long does a sweep hold up the claims of its worker, beside 100,000 dead letters?"""

import os
from functools import partial

from django.db import connection

from benchmarks.measure import Row, as_rows, figure, timed
from django_mqlite import timing
from django_mqlite.models import Queue
from django_mqlite.verbs.retention import STEP, Retention
from django_mqlite.verbs.sweeps import prune_dead_letters
from django_mqlite.worker.reaper import BATCH

FILL = """
    INSERT INTO mqlite_messages (queue, state, enqueued_at, finished_at, body)
    WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 100000)
    SELECT 'dead', 'dead_lettered', %(now)s, %(now)s, %(body)s FROM n
"""


def run() -> list[Row]:
    Queue.objects.create_queue("dead")
    with connection.cursor() as cursor:
        cursor.execute(FILL, {"now": timing.now_ms(), "body": b"x" * 256})
        cursor.execute("ANALYZE")
    os.sync()  # keep the writes of the setup out of the measurement
    figures = []
    for bound, step in ((10**9, f"counts {STEP:,}"), (1, f"deletes {BATCH}")):
        for option in ("dlq_max_count", "dlq_max_bytes"):
            Queue.objects.create_queue("dead", **{option: bound})
            sweep = partial(prune_dead_letters, "default", limit=BATCH, retention=Retention())
            figures.append(figure(f"{option}: {step}", [timed(sweep)[0] for _ in range(100)]))
    return as_rows(figures)

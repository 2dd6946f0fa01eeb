"""How long does a sweep hold up the claims of its worker, beside 100,000 dead letters?"""

from functools import partial

from django.db import connection

from benchmarks.measure import Row, as_rows, figure, timed
from django_mqlite import timing
from django_mqlite.models import Queue
from django_mqlite.verbs.sweeps import prune_dead_letters
from django_mqlite.worker.reaper import BATCH

FILL = """
    INSERT INTO mqlite_messages (queue, state, enqueued_at, finished_at, body)
    WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 100000)
    SELECT 'dead', 'dead_lettered', %(now)s, %(now)s, zeroblob(256) FROM n
"""


def run() -> list[Row]:
    Queue.objects.create_queue("dead", dlq_max_count=10**9)
    with connection.cursor() as cursor:
        cursor.execute(FILL, {"now": timing.now_ms()})
    sweep = partial(prune_dead_letters, "default", limit=BATCH)
    figures = [figure("the daily count", [timed(sweep)[0]])]
    for bound, outcome in ((10**9, "nothing to delete"), (1, f"deletes {BATCH}")):
        for option in ("dlq_max_count", "dlq_max_bytes"):
            Queue.objects.create_queue("dead", **{option: bound})
            figures.append(figure(f"{option}: {outcome}", [timed(sweep)[0] for _ in range(15)]))
    return as_rows(figures)

"""How large are the tables after 10 million messages, with a transaction open for 10 minutes?

The messages are stored, claimed and completed in batches inside the server, which writes the same
row versions as the verbs in a fraction of the time. The figures are sizes and counts, not times.
"""

import time
from contextlib import closing

from django.db import connection

from benchmarks.measure import Row
from django_mqlite.models import Queue
from django_mqlite.store.postgresql import claim

MESSAGES = 10_000_000
BEFORE = 1_000_000
"""The messages that pass before the transaction is opened."""

OPEN_SECONDS = 600
BATCH = 20_000

STORE = f"""
    INSERT INTO mqlite_messages (queue, enqueued_at, body)
    SELECT 'jobs', 1, repeat('x', 256)::bytea FROM generate_series(1, {BATCH})
"""
LOCK = """
    UPDATE mqlite_messages
       SET state = 'locked', lock_token = repeat('0', 48), locked_until = id, delivery_count = 1
     WHERE id BETWEEN %s AND %s
"""
DELETE = "DELETE FROM mqlite_messages WHERE id BETWEEN %s AND %s"
EXPLAIN_POLL = f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {claim.Claim.CLAIMABLE.sql}"
SIZES = "SELECT pg_table_size('mqlite_messages'), pg_indexes_size('mqlite_messages')"


def run() -> list[Row]:
    Queue.objects.create_queue("jobs")
    passed = 0
    while passed < BEFORE:
        passed = pass_batch(passed)
    rows = [row("before the transaction", passed)]
    with closing(connection.copy()) as other:
        other.cursor().execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        ends_at = time.monotonic() + OPEN_SECONDS
        while passed < MESSAGES and time.monotonic() < ends_at:
            passed = pass_batch(passed)
        time.sleep(max(0, ends_at - time.monotonic()))
        rows.append(row("after it has been open for 10 minutes", passed))
    while passed < MESSAGES:
        passed = pass_batch(passed)
    for command in ("VACUUM", "REINDEX TABLE CONCURRENTLY"):
        with connection.cursor() as cursor:
            cursor.execute(f"{command} mqlite_messages")
        rows.append(row(f"after its end and `{command}`", passed))
    return rows


def pass_batch(passed: int) -> int:
    with connection.cursor() as cursor:
        cursor.execute(STORE)
        for sql in (LOCK, DELETE):
            cursor.execute(sql, [passed + 1, passed + BATCH])
    return passed + BATCH


def row(name: str, passed: int) -> Row:
    with connection.cursor() as cursor:
        table, indexes = cursor.execute(SIZES).fetchone()
        for _ in range(2):  # the first read marks the entries of dead rows
            cursor.execute(EXPLAIN_POLL, {"now": 1})
        plan = cursor.fetchone()[0][0]["Plan"]
    return {
        "name": name,
        "messages so far": f"{passed:,}",
        "table, MB": round(table / 1e6),
        "indexes, MB": round(indexes / 1e6),
        "pages read by a poll": plan["Shared Hit Blocks"] + plan["Shared Read Blocks"],
    }

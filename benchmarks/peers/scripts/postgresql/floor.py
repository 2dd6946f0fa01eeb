"""The floor: the cheapest prepared statements of a durable queue, on psycopg without Django.

An enqueue is one INSERT. The worker repeats one statement, which deletes the previous batch if it
still has the worker's token, and leases the next batch with SKIP LOCKED. Each statement is one
round trip and one synchronous commit. The table has two indexes.

The floor has no queues, priorities, delays, groups, results, receipts or notifications. It does
not count deliveries, report a lost lease, or renew and release leases. Its worker has no threads:
it runs the jobs between two statements, and exits when the table is empty.
"""

import secrets
import sys

import psycopg
from starts import BODY, record_start

PAYLOAD = BODY.encode()

SCHEMA = """
    CREATE TABLE jobs (
        id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        token bigint,
        locked_until timestamptz,
        body bytea NOT NULL
    );
    CREATE INDEX jobs_ready ON jobs (id) WHERE token IS NULL
"""
ENQUEUE = "INSERT INTO jobs (body) VALUES (%b) RETURNING id"
FILL = "INSERT INTO jobs (body) SELECT %b FROM generate_series(1, %s)"
# The limit is a literal, so that the generic plan is made for it.
SETTLE_AND_CLAIM = """
    WITH settled AS (DELETE FROM jobs WHERE id = ANY(%s::bigint[]) AND token = %s::bigint)
    UPDATE jobs
       SET token = %s::bigint, locked_until = now() + interval '30 seconds'
     WHERE id = ANY(ARRAY(SELECT id FROM jobs WHERE token IS NULL
                           ORDER BY id LIMIT {limit:d} FOR UPDATE SKIP LOCKED))
    RETURNING id, body
"""


def open_cursor():
    """Return a cursor that prepares every statement, and commits each."""
    return psycopg.connect(autocommit=True, prepare_threshold=0).cursor(binary=True)


def work(limit):
    cursor, statement = open_cursor(), SETTLE_AND_CLAIM.format(limit=limit)
    cursor.execute("SET plan_cache_mode = force_generic_plan")
    ids, token = [], secrets.randbits(62)
    while jobs := cursor.execute(statement, [ids, token, token + 1]).fetchall():
        for _ in jobs:
            record_start()
        ids, token = [job[0] for job in jobs], token + 1


class Jobs:
    def __init__(self, concurrency):
        self.worker = f"floor {concurrency}"
        self.cursor = open_cursor()
        self.cursor.connection.execute(SCHEMA, prepare=False)

    def enqueue(self, count):
        for _ in range(count):
            self.cursor.execute(ENQUEUE, [PAYLOAD]).fetchone()

    def fill(self, count):
        self.cursor.execute(FILL, [PAYLOAD, count])

    def count_unfinished(self):
        return self.cursor.execute("SELECT count(*) FROM jobs").fetchone()[0]


if __name__ == "__main__":
    work(int(sys.argv[1]))

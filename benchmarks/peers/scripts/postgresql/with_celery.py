"""Celery on Redis: prefork processes, late acknowledgments, and results in Redis.

It runs without Django. With its default settings, Redis does not sync a job to the disk.
"""

import os

from celery import Celery
from redis import Redis
from starts import BODY, record_start

BROKER, RESULTS = (f"redis://127.0.0.1:{os.environ['PEER_REDIS_PORT']}/{n}" for n in (0, 1))

app = Celery(broker=BROKER, backend=RESULTS)
app.conf.task_acks_late = True


@app.task
def noop(body):
    record_start()


class Tasks:
    def __init__(self, concurrency):
        self.worker = f"celery --app=with_celery worker --concurrency={concurrency}"
        self.results = Redis.from_url(RESULTS)
        self.results.flushall()
        self.enqueued = 0

    def enqueue(self, count):
        for _ in range(count):
            noop.delay(BODY)
        self.enqueued += count

    fill = enqueue

    def count_unfinished(self):
        return self.enqueued - self.results.dbsize()

"""Celery on Redis: a chain for the steps and a chord for the fan-out, with late acknowledgments.

Each step is a task, and its message carries the rest of the chain.
"""

import os

from celery import Celery, chain, chord
from redis import Redis
from starts import record_start

BROKER, RESULTS = (f"redis://127.0.0.1:{os.environ['PEER_REDIS_PORT']}/{n}" for n in (0, 1))

app = Celery(broker=BROKER, backend=RESULTS)
app.conf.task_acks_late = True


@app.task
def add_one(number):
    return number + 1


@app.task
def last_step(number):
    record_start()
    return number + 1


@app.task
def callback(values):
    record_start()
    return values


class Client:
    def __init__(self, concurrency):
        self.worker = f"celery --app=flows.with_celery worker --concurrency={concurrency}"
        Redis.from_url(RESULTS).flushall()

    def steps(self, count):
        return chain(*(add_one.s() for _ in range(count - 1)), last_step.s()).delay(0)

    calls = steps

    def fan_out(self, count):
        return chord([add_one.s(number) for number in range(count)])(callback.s())

    def result(self, handle):
        return handle.get(timeout=10)

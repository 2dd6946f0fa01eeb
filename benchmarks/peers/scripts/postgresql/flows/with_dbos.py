"""DBOS: a client enqueues runs, and the children are workflows in a queue of their own.

Queues and results are polled 100 times as often as by default, and a SQLite file is switched to
WAL. Without a key for Conductor, DBOS connects only to its database.
"""

import os
import sqlite3
from contextlib import closing
from threading import Event

from dbos import DBOS, DBOSClient
from starts import DIRECTORY, record_start

POLL_SECONDS = 0.01
FILE = DIRECTORY / "dbos.sqlite3"
URL = {
    "postgresql": "postgresql://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format_map(os.environ),
    "sqlite": f"sqlite:///{FILE}",
}[os.environ["PEER_DATABASE"]]


@DBOS.step()
def add_one(number):
    return number + 1


@DBOS.workflow(name="child")
def child(number):
    return number + 1


@DBOS.workflow(name="steps")
def steps(count):
    value = 0
    for _ in range(count):
        value = add_one(value)
    record_start()
    return value


@DBOS.workflow(name="calls")
def calls(count):
    value = 0
    for _ in range(count):
        handle = DBOS.enqueue_workflow("children", child, value)
        value = handle.get_result(polling_interval_sec=POLL_SECONDS)
    record_start()
    return value


@DBOS.workflow(name="fan_out")
def fan_out(count):
    handles = [DBOS.enqueue_workflow("children", child, number) for number in range(count)]
    values = [handle.get_result(polling_interval_sec=POLL_SECONDS) for handle in handles]
    record_start()
    return values


class Client:
    worker = "flows.with_dbos"

    def __init__(self, _):
        with closing(sqlite3.connect(FILE)) as connection:
            connection.execute("PRAGMA journal_mode = WAL")
        DBOS.migrate(URL)
        self.client = DBOSClient(system_database_url=URL)

    def steps(self, count):
        return self.client.enqueue({"workflow_name": "steps", "queue_name": "runs"}, count)

    def calls(self, count):
        return self.client.enqueue({"workflow_name": "calls", "queue_name": "runs"}, count)

    def fan_out(self, count):
        return self.client.enqueue({"workflow_name": "fan_out", "queue_name": "runs"}, count)

    def result(self, handle):
        return handle.get_result(polling_interval_sec=POLL_SECONDS)


if __name__ == "__main__":
    DBOS(config={"name": "peer", "system_database_url": URL, "log_level": "WARNING"})
    DBOS.launch()
    for queue in ("runs", "children"):  # in one queue, waiting runs would starve their children
        DBOS.register_queue(
            queue,
            worker_concurrency=int(os.environ["PEER_CONCURRENCY"]),
            polling_interval_sec=POLL_SECONDS,
        )
    Event().wait()

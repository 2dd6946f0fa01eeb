"""The fixture `site`: real workers that serve the tasks of jobs.py."""

import json
from dataclasses import dataclass

import pytest

from django_mqlite.models import Message
from tests.support.waiting import wait_until
from tests.support.workers import WorkerDatabase, WorkerRouter

from . import jobs

QUEUES = ("lists", "events", "atomic-events")

POOLS = {
    "threads": ["--threads=4"],
    "children": ["--processes=2", "--threads=4"],
    "processes": ["--pool=processes", "--processes=2"],
}


def cases(*in_ci, among):
    """Return the cases for parametrize(), each as words. CI runs only those that are named."""
    marks = {case: () if case in in_ci else pytest.mark.exhaustive for case in (*among, *in_ci)}
    return [pytest.param(*case.split(), marks=mark) for case, mark in marks.items()]


def each_pool_with(*tasks):
    return [f"{pool} {task}" for pool in POOLS for task in tasks]


@dataclass
class Site:
    database: WorkerDatabase

    def start(self, pool, *arguments, module="observed", **environment):
        environment |= {
            jobs.DIRECTORY: str(self.database.beside),
            "MQLITE_TEST_OPTIONS": json.dumps({"TASK_MODULES": [f"{__package__}.{module}"]}),
        }
        queues = QUEUES if module == "observed" else QUEUES[:1]
        arguments = (f"--queues={','.join(queues)}", *POOLS[pool], *arguments)
        return self.database.start(*arguments, **environment)

    def noted(self, event):
        """Return the facts of each event so far, followed by the pid of its process."""
        path = self.database.beside / event
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [json.loads(line) for line in lines]

    def lists(self):
        return [items for items, _ in self.noted("lists")]

    def wait_for_list(self):
        wait_until(self.lists, "a list to start")

    def column(self, name):
        return list(Message.unscoped.order_by("pk").values_list(name, flat=True))


@pytest.fixture
def site(database, settings):
    for queue in QUEUES:
        database.queue(queue, backoff_base=0, retain_completed=3_600)
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    settings.MQLITE = {"TASK_MODULES": [jobs.__name__]}
    return Site(database)

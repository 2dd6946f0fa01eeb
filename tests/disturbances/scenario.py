"""Every kind of work, running side by side in one worker while a second worker could take it.

A disturbance calls `start()`, which leaves each kind waiting at the gate "finish". Jobs whose names
begin with "neighbor" are a part of the disturbance. All others are healthy.
"""

import time
from collections import Counter
from itertools import accumulate

from tests.disturbances.site import Site
from tests.support.waiting import wait_until
from tests.support.workers import IS_POSTGRESQL

KINDS = {
    "handler": [],
    "atomic handler": [],
    "async handler": [],
    "task": [],
    "progress": [],
    "atomic task": [],
    "step": ["run", "next"],
    "atomic step": [],
    "batch": ["added", "next"],
    "celery": [],
    "chain": ["next"],
    "chord": ["sibling", "next"],
}
"""The kinds of work of project/client.py, each with the further jobs that it runs."""

GROUPS, MAX_IN_FLIGHT = "abc", 2

# Each has room for the kinds, the ordered queue and a neighbor. Both children get work.
POOLS = {
    "threads": ["--threads=16"],
    "children": ["--processes=2", "--threads=8"],
    "processes": ["--pool=processes", "--processes=15"],
}


class Scenario:
    def __init__(self, site: Site, pool: str) -> None:
        self.site, self.pool = site, pool
        self.ledger, self.database = site.ledger, site.database
        self.healthy: list[str] = []
        self.writers: list[str] = []
        self.celery_ids: list[str] = []
        self.dead_letters = 0
        """The number of dead letters that the neighbor leaves."""
        self.neighbor_starts = {1}
        self.worker_may_exit = False

    def start(self, *, cuts_connections: bool = False) -> None:
        """Start the work and both workers.

        Atomic kinds wait inside their transactions if they can. They wait just before them if the
        connection will be cut, which is a real failure, and on SQLite, which has only one writer.
        """
        # Nobody shuts the worker down, so this timeout must never apply.
        self.worker = self.site.start("--exclude=frozen", "--shutdown-timeout=1", *POOLS[self.pool])
        self.site.call("configure_queues")
        self.worker.wait_ready()
        for kind in KINDS:
            self._enqueue_kind(kind, is_held=cuts_connections or not IS_POSTGRESQL)
        for group in GROUPS:
            for name in (f"ordered {group}1", f"ordered {group}2"):
                self.enqueue("handler", name, "wait", "ordered", queue="ordered", group_id=group)
        self.wait_for("wait", "finish", len(KINDS))
        self.wait_for("wait", "ordered", MAX_IN_FLIGHT)
        self.wait_for("end", "chord, sibling")
        self.site.start("--exclude=frozen,neighbor*").wait_ready()

    def _enqueue_kind(self, kind: str, *, is_held: bool) -> None:
        action, queue = "wait" if kind == "async handler" else "query_and_wait", "default"
        if kind.startswith("atomic"):
            action, queue = "write_and_wait", "held" if is_held else "default"
            self.writers.append(kind)
        self.enqueue(kind, kind, action, "finish", queue=queue)

    def enqueue(self, kind: str, name: str, *action: object, **options: object) -> None:
        """Enqueue healthy work."""
        self.healthy += [name, *(f"{name}, {role}" for role in KINDS[kind])]
        result_id = self.site.enqueue(kind, name, *action, **options)
        if kind in ("celery", "chain", "chord"):
            self.celery_ids.append(result_id)

    def wait_for(self, event: str, prefix: str, count: int = 1) -> None:
        self.wait_until(
            lambda: len(self.ledger.entries(event, prefix)) >= count,
            f"{count} × {event} of {prefix!r}",
        )

    def wait_until(self, condition, what: str) -> None:
        """Wait for the condition, but fail as soon as healthy work is harmed."""

        def is_met():
            time.sleep(0.05)
            self._check_unharmed()
            return condition()

        wait_until(is_met, what)

    def _check_unharmed(self) -> None:
        starts = self.ledger.counts("start")
        repeated = [name for name in self.healthy if starts[name] > 1]
        dead = self.database.rows(
            "SELECT queue, subject, errors FROM mqlite_messages WHERE state = 'dead_lettered'"
        )
        assert not repeated, f"repeated: {repeated}"
        assert len(dead) <= self.dead_letters, f"{len(dead)} dead letters: {dead}"

    def finish(self) -> None:
        """Open the gates and wait. The ordered queue is last, so its slots are at stake longest."""
        self.ledger.open("finish")
        unordered = {name for name in self.healthy if not name.startswith("ordered")}
        self.wait_until(lambda: unordered <= set(self.ledger.counts("end")), "the jobs to end")
        self.ledger.open("ordered")
        self.wait_until(lambda: self.database.left() == 0, "every message to be settled")

    def healthy_counts(self, event: str) -> dict[str, int]:
        counts = self.ledger.counts(event)
        return {name: count for name, count in counts.items() if not name.startswith("neighbor")}

    def rows(self) -> Counter[str]:
        return Counter(name for (name,) in self.database.rows("SELECT name FROM project_row"))

    def retried_messages(self) -> list[tuple]:
        """Return the messages that have used up an attempt, except those of a frozen worker."""
        return self.database.rows(
            "SELECT queue, subject, errors FROM mqlite_messages"
            " WHERE delivery_count > 1 AND queue <> 'frozen'"
        )

    def peak_in_flight(self) -> int:
        entries = self.ledger.entries(prefix="ordered ")
        return max(accumulate(1 if entry.event == "start" else -1 for entry in entries))

    def history_of(self, group: str) -> list[str]:
        entries = self.ledger.entries(prefix=f"ordered {group}")
        return [f"{entry.event} {entry.name[-1]}" for entry in entries]

"""The floor: the store's statements through the bare driver, on the same file, without Django."""

import json
import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from django.db import connection

from django_mqlite.store.base.statement import Statement
from django_mqlite.store.claim import sqlite as claim
from django_mqlite.store.enqueue import sqlite as enqueue
from django_mqlite.store.settle import sqlite as settle
from django_mqlite.types import NewMessage

NAMED = re.compile(r"%\((\w+)\)s")


def bare(statement: Statement) -> str:
    """Return the statement in the driver's parameter style."""
    return NAMED.sub(r":\1", statement.sql).replace("%%", "%")


ENQUEUE = bare(enqueue.SQLiteEnqueue.ENQUEUE)
ENQUEUE_MANY = bare(enqueue.SQLiteEnqueue.ENQUEUE_MANY)
CLAIM = bare(claim.SQLiteClaim.CLAIM)
COMPLETE = bare(settle.SQLiteSettle.COMPLETE)
WRITE_RECEIPTS = bare(settle.SQLiteSettle.WRITE_RECEIPTS)

BINARY = "application/octet-stream"

BareLease = tuple[int, str, str]
"""Id, token and queue."""


class Floor:
    """The work of the managers, with the minimum of code around the statements."""

    def __init__(self) -> None:
        name = connection.settings_dict["NAME"]
        self._driver = connection.Database.connect(name, isolation_level=None, timeout=5)
        self._driver.execute("PRAGMA foreign_keys = ON")

    def synchronous(self, level: str) -> None:
        self._driver.execute(f"PRAGMA synchronous = {level}")

    def close(self) -> None:
        self._driver.close()

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        self._driver.execute("BEGIN IMMEDIATE")
        yield
        self._driver.execute("COMMIT")

    def enqueue(self, queue: str, body: bytes) -> None:
        values = enqueue._values(NewMessage(queue, body, BINARY), now_ms())  # noqa: SLF001
        self._driver.execute(ENQUEUE, values).fetchall()

    def enqueue_many(self, queue: str, bodies: list[bytes]) -> None:
        messages = [NewMessage(queue, body, BINARY) for body in bodies]
        values = enqueue._batch_values(messages, now_ms())  # noqa: SLF001
        with self._transaction():
            self._driver.execute(ENQUEUE_MANY, values).fetchall()

    def claim(self, queue: str, limit: int) -> list[BareLease]:
        values = {
            "queue": queue,
            "now": now_ms(),
            "limit": limit,
            "secret": secrets.token_hex(16),
            "worker": None,
            "lock_duration": None,
            "within_limits": False,
            "with_large": True,
        }
        with self._transaction():
            rows = self._driver.execute(CLAIM, values).fetchall()
            return [(row[0], row[11], row[1]) for row in rows]

    def complete(self, leases: list[BareLease]) -> None:
        now = now_ms()
        values = {
            "tokens": json.dumps({id: token for id, token, _ in leases}),
            "queue": leases[0][2],
            "retain": None,
            "now": now,
            "verb": "complete",
            "arguments": "",
            "expires_at": now + settle.RECEIPT_LIFE_MS,
        }
        with self._transaction():
            completed = self._driver.execute(COMPLETE, values).fetchall()
            self._driver.execute(WRITE_RECEIPTS, values)
        if len(completed) != len(leases):
            raise RuntimeError(f"completed {len(completed)} messages, expected {len(leases)}")


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@contextmanager
def at_each_level(floor: Floor) -> Iterator[Callable[[str], None]]:
    """Yield a function that sets `synchronous` on both connections."""

    def set_level(level: str) -> None:
        floor.synchronous(level)
        with connection.cursor() as cursor:
            cursor.execute(f"PRAGMA synchronous = {level}")

    try:
        yield set_level
    finally:
        set_level("FULL")
        floor.close()

"""Detect the connections that PostgreSQL has closed while they were idle."""

import selectors
import sys
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

IDLE_AFTER = 5.0
"""Seconds since a connection last left its pool, after which it is tested with a round trip.

A firewall, or a machine that reboots, drops a connection without closing its socket."""


def is_readable(driver: Any, timeout: float = 0) -> bool:
    """Return whether an idle connection has received something, such as the end of its session."""
    with selectors.DefaultSelector() as selector:
        selector.register(driver.fileno(), selectors.EVENT_READ)
        return bool(selector.select(timeout))


def install_pool_checks() -> None:
    """Give a PoolCheck to each of Django's pools in this process that lacks one.

    Django has no setting for the check of a pool, so this uses two private attributes; see
    tests/private_apis. A receiver of connection_created could not replace a broken connection,
    because the project's receivers may query before it.
    """
    engine = sys.modules.get("django.db.backends.postgresql.base")  # importing it needs psycopg
    if (wrapper := getattr(engine, "DatabaseWrapper", None)) is None:
        return
    for pool in list(wrapper._connection_pools.values()):  # noqa: SLF001
        if not isinstance(check := getattr(pool, "_check", None), PoolCheck):
            pool._check = PoolCheck(pool, check)  # noqa: SLF001


class PoolCheck:
    """The `check` of a psycopg pool. If it raises, the pool hands out another connection."""

    def __init__(self, pool: Any, configured: Callable[[Any], None] | None) -> None:
        self._pool = pool
        self._configured = configured
        """The check that CONN_HEALTH_CHECKS has given to the pool."""
        self._taken_at: WeakKeyDictionary[Any, float] = WeakKeyDictionary()

    def __call__(self, driver: Any) -> None:
        now, before = time.monotonic(), self._taken_at.get(driver)
        self._taken_at[driver] = now
        try:
            if self._configured is not None:
                self._configured(driver)
            elif before is None or now - before >= IDLE_AFTER or is_readable(driver):
                self._pool.check_connection(driver)
        except Exception:
            # A restart breaks all connections. The pool would try them one by one with growing
            # pauses, and reach its timeout of 30 s at the seventh.
            self._pool.check()
            raise

"""Reuse the cache clients of deliveries, but never in two threads at once.

Django keeps its clients in the context. So each delivery would open its own connections, and a
client in its first context would reach all of its threads, where memcached's mix up their replies.
"""

import asyncio
import time
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import local
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

from django.core.cache import caches

STALE_AFTER = 1.0
"""Seconds without use after which a server or a firewall may have dropped a cache connection."""


class _Clients:
    """One client for each cache that has been used."""

    def __init__(self) -> None:
        self._by_alias = SimpleNamespace()
        self._scope: CacheScope | None = None
        self._used_at = 0.0

    def use(self, scope: CacheScope) -> SimpleNamespace:
        """Return the clients. Close them first if an earlier delivery may have left them broken."""
        last, self._scope, now = self._scope, scope, time.monotonic()
        if last and last is not scope and (last.has_failed or now - self._used_at >= STALE_AFTER):
            for client in vars(self._by_alias).values():
                with suppress(Exception):  # each backend has its own errors
                    client.close()
        self._used_at = now
        return self._by_alias


class ThreadClients(local):
    """A thread's clients for synchronous code, and the idle ones for its coroutines."""

    def __init__(self) -> None:
        self.clients = _Clients()
        self.idle: list[_Clients] = []


@dataclass(slots=True)
class _Loan:
    """The clients of a coroutine, and of the asyncio tasks that it starts later, as in a view.

    They cannot belong to the loop's thread, because `cache.aget()` uses them in another one.
    """

    clients: _Clients
    loop: asyncio.AbstractEventLoop | None
    """None once the clients have been returned."""
    tasks: WeakSet[asyncio.Task[Any]] = field(default_factory=WeakSet)


cache_scope: ContextVar[CacheScope] = ContextVar("mqlite_cache_scope")
_loan: ContextVar[_Loan] = ContextVar("mqlite_cache_loan")


class CacheScope:
    """One delivery's access to the clients."""

    def __init__(self, of_thread: ThreadClients) -> None:
        self.has_failed = False
        """True if a call may have been interrupted, which leaves its reply unread."""
        self._of_thread, self._idle = of_thread, of_thread.idle
        self._spare = [self._idle.pop() if self._idle else _Clients()]
        self._loan_of_spare: _Loan | None = None

    def clients(self) -> SimpleNamespace:
        """Return the clients of the current thread or coroutine."""
        if (loop := _running_loop()) is None:
            return self._of_thread.clients.use(self)
        if (loan := _loan.get(None)) is None or loan.loop is not loop:
            try:
                loan = self._loan_of_spare = _Loan(self._spare.pop(), loop)
            except IndexError:
                loan = _Loan(_Clients(), loop)
            _loan.set(loan)
        if task := asyncio.current_task():
            loan.tasks.add(task)
        return loan.clients.use(self)

    def end(self, *, has_failed: bool) -> None:
        """Pass the spare clients on, unless an asyncio task that uses them is still running."""
        self.has_failed = has_failed
        if (loan := self._loan_of_spare) is None:
            try:  # noqa: SIM105 - suppress() is slow, and each task gets here
                self._idle.append(self._spare.pop())
            except IndexError:
                pass  # another thread has just taken them
            return
        self._loan_of_spare, loop = None, _running_loop()
        if loan.loop is loop:
            is_free = all(task.done() or task is asyncio.current_task() for task in loan.tasks)
        else:
            is_free = loan.loop is not None and loan.loop.is_closed()
        if is_free and not self.has_failed:
            loan.loop = None
            self._idle.append(loan.clients)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class _Storage:
    """The object in which `caches` keeps its clients. Outside deliveries, it uses Django's own."""

    def __init__(self, original: object) -> None:
        vars(self)["_original"] = original

    def _current(self) -> object:
        scope = cache_scope.get(None)
        return scope.clients() if scope else self._original

    def __getattr__(self, alias: str) -> Any:
        return getattr(self._current(), alias)

    def __setattr__(self, alias: str, client: object) -> None:
        setattr(self._current(), alias, client)

    def __delattr__(self, alias: str) -> None:
        delattr(self._current(), alias)


def use_cache_scopes() -> None:
    """Make `caches` take its clients from the current context's `cache_scope`, if it has one."""
    # Django has no public way to choose a client by thread; see tests/private_apis.
    if not isinstance(original := vars(caches)["_connections"], _Storage):
        vars(caches)["_connections"] = _Storage(original)

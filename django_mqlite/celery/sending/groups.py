"""Store the tasks of a group in one transaction, although Celery publishes them one by one.

Routers, serializers and signals run for each task as usual, before that transaction begins. Only
the members are collected: the size of a chord, for example, must never arrive after them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any

from celery import group
from celery.utils.functional import _regen
from django.db import connections, router

from ...models import Message
from ...queue.support.decorator import operation
from ...transactions import write_transaction
from ...transactions.lock_waits import write_when_unlocked
from ...transactions.rollbacks import write_despite_rollback
from ..callers import as_broker, from_anywhere, replace_dropped_connection
from ..project import is_broker_of
from .refusals import logging_refusal
from .writes import Send, make_writes

MAX_TASKS, MAX_BYTES = 10_000, 32 * 1024 * 1024
"""A larger group is stored in parts, because on SQLite all other writers wait for each."""


class Members:
    """The unsent tasks of a group, each with whether it outlasts a rollback."""

    def __init__(self) -> None:
        self._sends: list[tuple[Send, bool]] = []
        self._bytes = 0
        self.depth: int | None = from_anywhere(_atomic_depth)()

    def add(self, send: Send, *, lasts: bool) -> None:
        """Collect the task, and store a part of the group if it has reached a limit."""
        self._sends.append((send, lasts))
        self._bytes += send.size
        if len(self._sends) >= MAX_TASKS or self._bytes >= MAX_BYTES:
            self.flush()

    def roll_back(self) -> None:
        """Drop the tasks that a rollback would undo."""
        self._sends = [(send, lasts) for send, lasts in self._sends if lasts]

    @as_broker
    def flush(self) -> None:
        """Store the collected tasks. Those that outlast a rollback have their own savepoint."""
        sends, self._sends, self._bytes = self._sends, [], 0
        connection = connections[using := Message.objects.database]
        in_block = connection.in_atomic_block
        try:
            if ordinary := [send for send, lasts in sends if not (lasts and in_block)]:
                with logging_refusal(subject := f"a group of {len(ordinary)} tasks"):
                    replace_dropped_connection(connection)
                    write_when_unlocked(using, partial(_store, using, ordinary), subject)
        finally:
            if lasting := [send for send, lasts in sends if lasts and in_block]:
                write_despite_rollback(using, partial(_store, using, lasting))


@operation(retries=True)
def _store(using: str, sends: list[Send]) -> None:
    with write_transaction(using):
        make_writes(sends)


def _atomic_depth() -> int:
    return len(connections[Message.objects.database].atomic_blocks)


_current: ContextVar[Members | None] = ContextVar("mqlite_celery_group", default=None)


def collecting_group() -> Members | None:
    """Return the group that is being sent, unless an atomic() block has been opened since."""
    members = _current.get()
    return members if members is not None and members.depth == _atomic_depth() else None


@contextmanager
def _collecting() -> Iterator[None]:
    token = _current.set(members := Members())
    try:
        yield
    except BaseException:
        members.roll_back()
        raise
    finally:
        _current.reset(token)
        members.depth = None  # a copy of the context may outlive this call
        members.flush()


def send_groups_together() -> None:
    """Wrap the method with which Celery sends a group or the header of a chord."""
    apply_tasks = group._apply_tasks  # noqa: SLF001

    @wraps(apply_tasks)
    def apply_together(self: Any, *args: Any, **options: Any) -> Any:
        results = apply_tasks(self, *args, **options)
        is_lazy = isinstance(self.tasks, _regen)  # a generator may block, even on its own tasks
        if is_lazy or _current.get() is not None or not is_broker_of(self.app):
            return results
        with _collecting():
            return list(results)

    group._apply_tasks = apply_together  # noqa: SLF001


def open_chords_when_unlocked(backend_class: Any) -> None:
    """Let a backend with models wait for a lock, because it stores a chord before its header."""
    apply_chord = backend_class.apply_chord

    @wraps(apply_chord)
    def apply_when_unlocked(backend: Any, *args: Any, **options: Any) -> None:
        write = partial(apply_chord, backend, *args, **options)
        if is_broker_of(backend.app):
            with logging_refusal("a chord"):
                write_when_unlocked(router.db_for_write(backend.TaskModel), write, "a chord")
        else:
            write()

    backend_class.apply_chord = apply_when_unlocked

"""Close connections when their thread ends, so that no dead thread holds the write lock.

Django's connection wrappers refer to themselves, so they outlive their thread until the next
garbage collection. An open transaction would hold the lock until then. Connections that are
shared with `inc_thread_sharing()` stay open.
"""

import os
import threading
from contextlib import suppress
from weakref import WeakKeyDictionary, ref

from django.db.backends.base.base import BaseDatabaseWrapper

from .connection import Connection


class _ThreadConnections:
    """The connections of one thread, deleted with the thread because nothing else refers to it."""

    def __init__(self) -> None:
        self.connections: WeakKeyDictionary[Connection, ref[BaseDatabaseWrapper]] = (
            WeakKeyDictionary()
        )
        self._pid = os.getpid()

    def __del__(self) -> None:
        if os.getpid() != self._pid:
            return  # in a fork, the parent still uses these connections
        for connection, wrapper in list(self.connections.items()):
            if (owner := wrapper()) is None or not owner.allow_thread_sharing:
                with suppress(Exception):
                    connection.close()


class _Thread(threading.local):
    def __init__(self) -> None:
        self.opened = _ThreadConnections()


_thread = _Thread()


def close_with_thread(wrapper: BaseDatabaseWrapper, connection: Connection) -> None:
    """Close `connection` when the calling thread ends, unless other threads may use it."""
    _thread.opened.connections[connection] = ref(wrapper)


def release_from_thread(connection: Connection) -> bool:
    """Undo `close_with_thread()`; return False if another thread has called that."""
    return _thread.opened.connections.pop(connection, None) is not None

"""Pickled objects on the socket between a worker's main process and one of its children."""

import os
import pickle
import socket
import struct
from collections import deque
from contextlib import suppress
from threading import Lock
from typing import Any

LENGTH = struct.Struct("!Q")

READ_SIZE = 65_536

MAX_LENGTH = 2**36
"""A greater length is not from send(): a handler has written to the wrong descriptor."""


class Channel:
    """One end of the socket. Any thread may send, and one thread receives.

    The main process does not block: it keeps what a child is too busy to read until flush().
    """

    def __init__(self, end: socket.socket, *, blocking: bool) -> None:
        end.setblocking(blocking)
        self._socket, self._pid = end, os.getpid()
        self._unsent, self._unread = bytearray(), bytearray()
        self._posted: deque[bytes] = deque()
        self._guard = Lock()

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def send(self, value: object) -> bool:
        """Return False if the other process is gone. A handler's fork sends nothing."""
        return os.getpid() == self._pid and self.flush(_framed(value))

    def post(self, *values: object) -> None:
        """Send the values, or leave them to a thread that is sending.

        While a handler keeps taking the GIL, each thread that waits for its turn takes seconds.
        """
        if os.getpid() != self._pid:
            return
        self._posted.append(b"".join(map(_framed, values)))
        if not self._guard.locked():
            self.flush()

    def flush(self, more: bytes = b"") -> bool:
        """Send as much as the socket accepts; return False if the other process is gone."""
        with self._guard:
            while self._posted:
                self._unsent += self._posted.popleft()
            self._unsent += more
            try:
                with suppress(BlockingIOError):
                    while self._unsent:
                        del self._unsent[: self._socket.send(self._unsent)]
            except OSError:
                self._unsent.clear()
                return False
        return not self._posted or self.flush()

    def receive(self) -> list[Any]:
        """Read once, and return the objects that are complete.

        Raises EOFError if the other process is gone or has sent garbage, and BlockingIOError if it
        has sent nothing.
        """
        try:
            data = self._socket.recv(READ_SIZE)
        except BlockingIOError:
            raise
        except OSError:
            data = b""
        if not data:
            raise EOFError
        unread, values = self._unread, []
        unread += data
        while len(unread) >= LENGTH.size:
            end = LENGTH.size + LENGTH.unpack_from(unread)[0]
            if len(unread) < end < MAX_LENGTH:
                break
            try:
                values.append(pickle.loads(unread[LENGTH.size : end]))  # noqa: S301 - our own
            except Exception as error:
                if values:  # the next call raises
                    break
                raise EOFError from error
            del unread[:end]
        return values

    def close(self) -> None:
        with self._guard:
            self._socket.close()


def _framed(value: object) -> bytes:
    data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    return LENGTH.pack(len(data)) + data

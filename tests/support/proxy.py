"""A proxy in front of the tests' PostgreSQL server, whose connections can hang."""

import socket
from contextlib import suppress
from threading import Event, Thread

from tests.support.postgresql import socket_directory


class Proxy:
    """Forward TCP connections. One that hangs stays open on both sides, and passes nothing on."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.has_hung = Event()
        self._sockets: list[socket.socket] = []
        self._hanging: set[socket.socket] = set()
        self._awaited: tuple[bytes, bytes] | None = None
        self._awaited_on: socket.socket | None = None
        Thread(target=self._accept, daemon=True).start()

    def hang(self) -> None:
        """Let the open connections hang. Later ones work."""
        self._hanging.update(self._sockets)
        self.has_hung.set()

    def hang_at(self, statement: bytes, packet: bytes) -> None:
        """Hang when a connection that has sent the statement carries the packet, which is lost."""
        self._awaited = (statement, packet)

    def cut(self, client: socket.socket) -> None:
        """Close one connection. The data that is being forwarded is lost."""
        client.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        for end in (self._listener, *self._sockets):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def _accept(self) -> None:
        with suppress(OSError):  # closed
            while True:
                client, _ = self._listener.accept()
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                server = socket.socket(socket.AF_UNIX)
                self._sockets += [client, server]
                server.connect(f"{socket_directory()}/.s.PGSQL.5432")
                for ends in ((client, server), (server, client)):
                    Thread(target=self._forward, args=(client, *ends), daemon=True).start()

    def _forward(self, client: socket.socket, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):  # closed
            while data := source.recv(65_536):
                self._inspect(client, data)
                if client not in self._hanging:
                    sink.sendall(data)
            if client not in self._hanging:
                sink.shutdown(socket.SHUT_WR)

    def _inspect(self, client: socket.socket, data: bytes) -> None:
        if self._awaited is None or self.has_hung.is_set():
            return
        statement, packet = self._awaited
        if statement in data:
            self._awaited_on = client
        elif client is self._awaited_on and packet in data:
            self.hang()

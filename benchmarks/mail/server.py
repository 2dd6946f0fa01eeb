"""An SMTP server that requires STARTTLS and a login, behind a proxy that delays all traffic."""

import asyncio
import logging
import ssl
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult, Envelope

HOST = "127.0.0.1"
ROUND_TRIP = 0.02


class Server:
    """The handler of aiosmtpd, and its counts. `port` is that of the proxy."""

    def __init__(self) -> None:
        self.port = self.smtp_port = 0
        self.copies: Counter[str] = Counter()
        self.last_accepted_at = 0.0
        self.logins = self.connections = self.most_connections = 0

    def log_in(self, *_: Any) -> AuthResult:
        self.logins += 1
        return AuthResult(success=True)

    async def handle_DATA(self, server: SMTP, session: Any, envelope: Envelope) -> str:  # noqa: N802
        self.last_accepted_at = time.time()
        self.copies.update(envelope.rcpt_tos)
        return "250 OK"

    async def proxy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self.most_connections = max(self.most_connections, self.connections)
        with suppress(asyncio.CancelledError):  # the server stops
            await asyncio.sleep(ROUND_TRIP)  # TCP's handshake
            replies, commands = await asyncio.open_connection(HOST, self.smtp_port)
            await asyncio.gather(self._from_client(reader, commands), forward(replies, writer))

    async def _from_client(self, reader: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        await forward(reader, to)
        self.connections -= 1


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass on each chunk after half a round trip, without delaying the next one further."""
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while chunk := await reader.read(65_536):
            loop.call_later(ROUND_TRIP / 2, writer.write, chunk)
    loop.call_later(ROUND_TRIP / 2, writer.close)


def write_certificate(path: Path) -> None:
    """Write a key and a self-signed certificate to one file."""
    options = "-x509 -newkey rsa:2048 -nodes -subj /CN=benchmark"
    command = ["openssl", "req", *options.split(), "-addext", f"subjectAltName=IP:{HOST}"]
    subprocess.run([*command, "-keyout", path, "-out", path], check=True, capture_output=True)


@contextmanager
def running_server(certificate: Path) -> Iterator[Server]:
    """Run a new server in a thread."""
    logging.getLogger("mail.log").setLevel(logging.ERROR)  # aiosmtpd warns at each login
    server, tls = Server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)

    def session() -> SMTP:
        required = {"require_starttls": True, "auth_required": True}
        return SMTP(server, hostname=HOST, tls_context=tls, authenticator=server.log_in, **required)

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        smtp = runner.run(loop.create_server(session, HOST, 0))
        proxy = runner.run(asyncio.start_server(server.proxy, HOST, 0))
        server.smtp_port, server.port = (s.sockets[0].getsockname()[1] for s in (smtp, proxy))
        (thread := Thread(target=loop.run_forever)).start()
        try:
            yield server
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            proxy.close()
            smtp.close()

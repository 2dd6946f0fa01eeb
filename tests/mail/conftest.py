"""An SMTP server on a free port, and the settings that send mail to it through the queue."""

import asyncio
from email import message_from_bytes
from email.policy import default
from threading import Thread

import pytest
from aiosmtpd.smtp import SMTP, AuthResult
from django.core import mail

from django_mqlite.extensions import extensions
from django_mqlite.extensions.mail import MAIL_BACKEND
from django_mqlite.mail.extension import MailExtension
from django_mqlite.mail.sending import servers
from django_mqlite.message.mail import read_envelope
from django_mqlite.models import Message, Queue

SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"
SECRET = "reset-4f9a1c"
ANN, BOB, EVE = "ann@example.com", "bob@example.com", "eve@example.com"
HANG, DROP = "hang", "drop"
LATE, LOST = "250 accepted, and confirmed late", "250 accepted, but not confirmed"

uses_deprecated_api = pytest.mark.filterwarnings(
    "ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"
)


def send(*recipients, **options):
    subject, text = f"Code {SECRET}", f"Open /{SECRET}/"
    return mail.send_mail(subject, text, "shop@example.com", recipients or [ANN], **options)


def parsed(envelope):
    return message_from_bytes(envelope.content, policy=default)


def unsent():
    """Return the recipients of the mail that is not completed, by its dead letter's reason."""
    found = {}
    for message in Message.objects.exclude(state="completed").order_by("pk"):
        recipients = read_envelope(bytes(message.body))["recipients"]
        found.setdefault(message.dead_letter_reason or "waiting", []).extend(recipients)
    return found


class Server:
    """`replies` has the next replies to a command or a recipient; after them, it accepts."""

    def __init__(self):
        self.replies, self.offered, self.accepted, self.accounts = {}, [], [], []
        self.port = self.loop = self.max_recipients = self.max_connections = None
        self.connections, self.open, self.peak, self.logins, self.rcpt_commands = 0, set(), 0, 0, 0

    @property
    def recipients(self):
        return [envelope.rcpt_tos for envelope in self.accepted]

    def hang_up(self):
        async def close():
            for client in list(self.open):
                client.transport.abort()

        asyncio.run_coroutine_threadsafe(close(), self.loop).result()

    def next_reply(self, key, usual="250 OK"):
        return self.replies[key].pop(0) if self.replies.get(key) else usual

    async def answer(self, client, reply):
        if reply in (DROP, LOST):
            client.transport.abort()
        if reply in (HANG, DROP, LOST):
            await asyncio.Event().wait()
        if reply == LATE:
            await asyncio.sleep(0.6)
        return reply

    def authenticate(self, client, session, envelope, mechanism, credentials):
        session.account = credentials.login
        self.logins += 1
        reply = self.next_reply("AUTH", None)
        return AuthResult(success=reply is None, handled=False, message=reply)

    async def handle_MAIL(self, client, session, envelope, address, options):  # noqa: N802
        if (reply := await self.answer(client, self.next_reply("MAIL"))) == "250 OK":
            envelope.mail_from = address
        return reply

    async def handle_RCPT(self, client, session, envelope, address, options):  # noqa: N802
        self.rcpt_commands += 1
        if len(envelope.rcpt_tos) == self.max_recipients:
            return "452 4.5.3 Too many recipients"
        if (reply := await self.answer(client, self.next_reply(address))) == "250 OK":
            envelope.rcpt_tos.append(address)
        return f"{reply} <{address}>"

    async def handle_DATA(self, client, session, envelope):  # noqa: N802
        self.offered.append(envelope)
        reply = self.next_reply("DATA", f"250 OK queued as Q{len(self.offered)}")
        if reply.startswith("250"):
            self.accepted.append(envelope)
            self.accounts.append(getattr(session, "account", None))
        return await self.answer(client, reply)

    async def handle_QUIT(self, client, *_):  # noqa: N802
        self.open.discard(client)
        return await self.answer(client, self.next_reply("QUIT", "221 Bye"))


class Client(SMTP):
    """The server's side of a connection."""

    def __init__(self, server):
        super().__init__(
            server, hostname="test", data_size_limit=None, loop=server.loop, auth_require_tls=False,
            authenticator=server.authenticate, auth_exclude_mechanism=["LOGIN"],
        )  # fmt: skip

    def connection_made(self, transport):
        server = self.event_handler
        server.connections += 1
        super().connection_made(transport)
        if len(server.open) == server.max_connections:
            transport.write(b"421 4.3.2 Too many connections\r\n")
            transport.close()
        else:
            server.open.add(self)
            server.peak = max(server.peak, len(server.open))

    async def smtp_DATA(self, argument):  # noqa: N802
        reply = self.event_handler.next_reply("DATA command", None)
        await (self.push(reply) if reply else super().smtp_DATA(argument))

    def connection_lost(self, error):
        self.event_handler.open.discard(self)
        super().connection_lost(error)


@pytest.fixture
def server():
    server = Server()
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        server.loop = loop = runner.get_loop()
        listener = runner.run(loop.create_server(lambda: Client(server), "127.0.0.1", 0))
        server.port = listener.sockets[0].getsockname()[1]
        (thread := Thread(target=loop.run_forever)).start()
        yield server
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        listener.close()


def smtp_settings(server, backend=MAIL_BACKEND):
    options = {"host": "127.0.0.1", "port": server.port}
    return {"MAILERS": {"default": {"BACKEND": backend, "OPTIONS": options}}}


@pytest.fixture
def queued(db, clock, settings, server, monkeypatch):
    """Send mail through the queue to the server."""
    for name, value in smtp_settings(server).items():
        setattr(settings, name, value)
    monkeypatch.setitem(extensions, MailExtension.label, MailExtension())
    Queue.objects.sync()


@pytest.fixture
def use_backend(queued, settings):
    """Choose the real backend and its options."""

    def use(path, **options):
        options = {"backend": path, **options}
        settings.MAILERS = {"default": {"BACKEND": MAIL_BACKEND, "OPTIONS": options}}

    return use


@pytest.fixture
def login(use_backend, server):
    """Log in to the server, with the project's timeout if one is given."""

    def use(path=SMTP_BACKEND, **options):
        account = {"username": "shop", "password": "x"} | options
        use_backend(path, host="127.0.0.1", port=server.port, **account)

    use()
    return use


@pytest.fixture
def as_worker(server):
    """Let drain() keep connections and remember failures, as a worker does."""
    with servers.remembered():
        yield

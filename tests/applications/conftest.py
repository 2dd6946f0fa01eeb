"""The servers that the applications need: PostgreSQL, SMTP, and Redis as a cache."""

import os
import subprocess
from email import message_from_bytes, policy

import pytest

from tests.support import postgresql
from tests.support.shop import answers, free_port
from tests.support.waiting import wait_until

# The variable is the path of the virtual environment in which the application is installed.
collect_ignore_glob = [] if os.environ.get("MQLITE_TEST_APPLICATION") else ["test_*.py"]


class Inbox:
    """A handler for aiosmtpd that keeps every mail."""

    def __init__(self):
        self.port = free_port()
        self.mails = []

    @property
    def recipients(self):
        return sorted(mail["To"].addresses[0].addr_spec for mail in self.mails)

    async def handle_DATA(self, server, session, envelope):  # noqa: N802 - named by aiosmtpd
        self.mails.append(message_from_bytes(envelope.content, policy=policy.default))
        return "250 OK"


@pytest.fixture(scope="module")
def inbox():
    from aiosmtpd.controller import Controller  # noqa: PLC0415 - other environments lack it

    inbox = Inbox()
    server = Controller(inbox, hostname="127.0.0.1", port=inbox.port)
    server.start()
    yield inbox
    server.stop()


@pytest.fixture(scope="module")
def redis_port(subprocesses, tmp_path_factory):
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    directory = tmp_path_factory.mktemp("redis")
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: answers(port), "Redis to start")
            yield port
        finally:
            server.kill()


@pytest.fixture(scope="module")
def database(subprocesses):
    """The connection settings of an empty PostgreSQL database."""
    name = postgresql.create_database()
    yield {"HOST": postgresql.socket_directory(), "USER": "mqlite", "NAME": name}
    postgresql.drop_database(name)

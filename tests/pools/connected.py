"""A module that uses a client at import. MQLITE_TEST_CLIENT has its kind, a port and a path."""

import asyncio
import logging.handlers
import os
import socket

import urllib3
from django.core.cache import caches
from django.core.cache.backends.locmem import LocMemCache

from django_mqlite import task
from tests.celery.workers import project as celery

KIND, PORT, PATH = os.environ.get("MQLITE_TEST_CLIENT", " 0 ").split(" ", 2)
ADDRESS = ("127.0.0.1", int(PORT))


def connect(family):
    stream = socket.socket(family)
    stream.connect(PATH if family == socket.AF_UNIX else ADDRESS)
    return stream


class ConnectedCache(LocMemCache):
    """Like pylibmc's backend, it stays connected after close()."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.streams = connect(socket.AF_INET), connect(socket.AF_UNIX)
        self.cycle = self


class Client:
    """It knows nothing about forks, but connects again if its connection is closed."""

    def __init__(self, family):
        self.stream = connect(family)

    def send(self, name):
        request = f"GET /{name} HTTP/1.1\r\n\r\n".encode()
        try:
            self.stream.sendall(request)
        except BrokenPipeError:
            self.stream = connect(self.stream.family)
            self.stream.sendall(request)

    def read(self):
        return self.stream.recv(1_000).decode().split("\n")[3].partition("HTTP")[0]


def get(name):
    """Return the answer of the stub, which ends with the number of the connection."""
    if KIND in ("tcp", "unix"):
        client.send(name)
        return client.read()
    if KIND == "boto3":
        return client.get_object(Bucket="files", Key=name)["Body"].read().decode()
    if KIND == "httpx":
        return client.get(f"/{name}").text
    return client.request("GET", f"/{name}").data.decode()


def fetch(name):
    celery.note(f"{name} {get(name)} {os.getpid()}")
    celery.wait_until(lambda: len(celery.notes()) == 2, "the other child")


@task
def fetch_file(name):
    fetch(name)


@celery.task
def fetch_file_in_celery(name):
    fetch(name)


@celery.task
def leave_reply_unread(name):
    client.send(name)


@celery.task
def log(text):
    handler.emit(logging.makeLogRecord({"msg": text, "levelname": "INFO"}))


if KIND == "boto3":
    import boto3

    client = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{PORT}",
        region_name="test",
        aws_access_key_id="test",
        aws_secret_access_key="test",
    )
elif KIND == "httpx":
    import httpx

    limits = httpx.Limits(keepalive_expiry=None)  # a slow start must not end the connection
    client = httpx.Client(base_url=f"http://127.0.0.1:{PORT}", limits=limits, trust_env=False)
elif KIND in ("tcp", "unix"):
    client = Client(socket.AF_UNIX if KIND == "unix" else socket.AF_INET)
else:
    client = urllib3.HTTPConnectionPool(*ADDRESS)

if KIND == "harmless":
    loop = asyncio.new_event_loop()
    caches["connected"].get("key")
    listeners = [socket.create_server(("127.0.0.1", 0))]
    listeners.append(socket.create_server(f"{PATH}.{os.getpid()}", family=socket.AF_UNIX))
    statsd = socket.socket(type=socket.SOCK_DGRAM)
    statsd.connect(ADDRESS)
    systemd, notify = (socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) for _ in range(2))
    systemd.bind(f"{PATH}.{os.getpid()}.notify")
    notify.connect(systemd.getsockname())
    with connect(socket.AF_UNIX) as journal:
        os.dup2(journal.fileno(), 0)  # the tests read the other standard streams
    copy_of_stream = os.dup(0)
elif KIND == "syslog":
    handler = logging.handlers.SysLogHandler(ADDRESS, socktype=socket.SOCK_STREAM)
elif KIND:
    get("import")

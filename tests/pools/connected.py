"""A module that uses a client at import. MQLITE_TEST_CLIENT has its kind and a port."""

import logging.handlers
import os
import socket

import urllib3
from django.core.cache import caches
from django.core.cache.backends.locmem import LocMemCache

from django_mqlite import task
from tests.celery.workers import project as celery

KIND, PORT = os.environ.get("MQLITE_TEST_CLIENT", " 0").split(" ")
ADDRESS = ("127.0.0.1", int(PORT))


class ConnectedCache(LocMemCache):
    """Like pylibmc's backend, it stays connected after close()."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.stream = socket.create_connection(ADDRESS)
        self.cycle = self


def get(name):
    """Return the answer of the stub, which ends with the port of the connection."""
    if KIND == "raw":
        client.sendall(f"GET /{name} HTTP/1.1\r\n\r\n".encode())
        return client.recv(1_000).decode().rpartition("\n")[2]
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
elif KIND == "raw":
    client = socket.create_connection(ADDRESS)
else:
    client = urllib3.HTTPConnectionPool(*ADDRESS)

if KIND:
    get("import")

if KIND == "harmless":
    handler = logging.handlers.SysLogHandler(ADDRESS, socktype=socket.SOCK_STREAM)
    caches["connected"].get("key")
    statsd = socket.socket(type=socket.SOCK_DGRAM)
    statsd.connect(ADDRESS)
    listener = socket.create_server(("127.0.0.1", 0))
    with socket.create_connection(ADDRESS) as terminal:
        os.dup2(terminal.fileno(), 0)

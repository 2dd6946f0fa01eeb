"""The terminal, the time zone, and the workers that the commands see."""

import io
import shutil
from types import SimpleNamespace

import pytest

from django_mqlite.queue.workers import register
from django_mqlite.types import WorkerRecord
from tests.support import postgresql

from .calls import Terminal


@pytest.fixture(autouse=True)
def shell(monkeypatch, settings):
    """Stdin is not a terminal, and times are shown in UTC."""
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    settings.TIME_ZONE = "UTC"


@pytest.fixture
def pipe(monkeypatch, shell):
    """Make stdin a pipe with these bytes, which Python decodes by the encoding of a locale."""

    def set_input(content, locale="utf-8"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content), locale))

    return set_input


@pytest.fixture
def reply(monkeypatch, shell):
    """Make stdin a terminal with the user's reply; `meanwhile` runs while the user thinks."""

    class Stdin(Terminal):
        def readline(self, *arguments):
            self.meanwhile()
            return super().readline(*arguments)

    def set_reply(text, meanwhile=lambda: None):
        stdin = Stdin(text)
        stdin.meanwhile = meanwhile
        monkeypatch.setattr("sys.stdin", stdin)

    return set_reply


@pytest.fixture
def start_worker(db):
    """Register a live worker of queues; without any it is a reaper."""

    def start(*queues, **facts):
        record = WorkerRecord(
            worker=f"serves {queues}", host="host", boot_id="boot", pid_namespace=1, pid=1,
            process_started_at=0.0, queues=queues, slots=1, in_flight=0, started_at=0, **facts,
        )  # fmt: skip
        register("default", record)

    return start


@pytest.fixture
def healthy_machine(admins, monkeypatch):
    """The database is safe and the disk has space, wherever the tests run."""
    from django.db import connection  # noqa: PLC0415 - nothing before the apps are ready

    from django_mqlite.checks import doctor  # noqa: PLC0415

    if connection.vendor == "postgresql":
        postgresql.pretend_durable(monkeypatch)
    else:
        monkeypatch.setattr(connection.Database, "sqlite_version_info", (3, 53, 0))
    monkeypatch.setattr(doctor, "has_wal_reset_bug", lambda version: False)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=10**15))

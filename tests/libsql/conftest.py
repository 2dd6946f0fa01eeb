from types import SimpleNamespace

import pytest
from django.db import connections

from django_mqlite.libsql import base, connection, stream
from django_mqlite.transactions.schema_check import check_schema
from tests.libsql.relay import relaying
from tests.settings import ENGINE
from tests.support.engines import database

collect_ignore_glob = [] if ENGINE == "libsql" else ["test_sqld_*"]


@pytest.fixture
def time(monkeypatch):
    """The engine's monotonic clock, which only its pauses and the test move."""
    pauses = []
    time = SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append)
    for module in (connection, stream):
        monkeypatch.setattr(module, "time", time)
    return time


@pytest.fixture
def stub():
    """A relay without a server."""
    with relaying() as relay:
        yield relay


@pytest.fixture
def remote(stub, time, django_db_blocker):
    """The connection "remote" to the stub."""
    with django_db_blocker.unblock(), database("remote", stub.url) as local:
        connections["remote"] = base.DatabaseWrapper(local.settings_dict, "remote")
        yield connections["remote"]
    base._shared_server.cache_clear()  # a later stub may get the same port


@pytest.fixture
def relay(transactional_db):
    """A relay between the default connection and the real server."""
    default = connections["default"]
    with relaying(default.settings_dict["NAME"]) as relay, pytest.MonkeyPatch.context() as patch:
        default.close()
        patch.setitem(default.settings_dict, "NAME", relay.url)
        check_schema(default)
        yield relay
        default.close()
    assert relay.faults == []

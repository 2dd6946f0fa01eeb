"""A proxy that sends no cancel key, as Amazon RDS Proxy does."""

import re
from contextlib import closing, suppress

import pytest
from django.db import connection

from django_mqlite.worker.surroundings import activity
from tests.support.proxy import Proxy

pytestmark = [pytest.mark.postgresql_only("SQLite has no proxy"), pytest.mark.django_db]

BACKEND_KEY_DATA = re.compile(rb"K\x00\x00\x00\x0c.{8}", re.DOTALL)


class ProxyWithoutKey(Proxy):
    def _forward(self, client, source, sink):
        with suppress(OSError):
            while data := source.recv(65_536):
                sink.sendall(BACKEND_KEY_DATA.sub(b"", data))
            self.cut(sink)


def test_remedy_is_logged_once_and_only_without_a_key(caplog):
    activity._warn_about_cancel_key.cache_clear()
    params = connection.get_connection_params()
    with connection.Database.connect(**params) as direct:
        activity.cancel_query(direct)
    assert "statement_timeout" not in caplog.text

    with closing(ProxyWithoutKey()) as proxy:
        params |= {"host": "127.0.0.1", "port": proxy.port}
        with connection.Database.connect(**params) as driver:
            activity.cancel_query(driver)
            activity.cancel_query(driver)

    assert caplog.text.count("set statement_timeout") == 1

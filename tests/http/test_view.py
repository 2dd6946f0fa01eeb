"""The Django view reads the body of a request, whatever a middleware has done with it."""

from io import BytesIO

import pytest
from django.core.handlers.base import BaseHandler
from django.db import connections
from django.test import RequestFactory

from django_mqlite.http import views
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker

PATH = "mqlite.v1.AdminService/TestFilter"
BODY = b'{"expr":' + b" " * views.CHUNK + b'"true"}'
VALID = b'{"valid":true,"ran":false,"matched":false}\n'


@pytest.fixture(autouse=True)
def open_broker(monkeypatch):
    keyring = Keyring(using="default", is_open=True)
    monkeypatch.setattr(views, "_broker", lambda: Broker(using="default", keyring=keyring, cors=""))


def post(body, **environ):
    return RequestFactory().post("/", body, content_type="application/json", **environ)


@pytest.mark.parametrize("size", [0, 5, len(BODY)])
def test_body_that_a_middleware_has_read_is_used(size):
    request = post(BODY)
    assert request.body == BODY
    request.read(size)

    assert views.serve(request, PATH).content == VALID


def test_body_is_not_limited_by_the_upload_setting(settings):
    settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 10

    assert views.serve(post(BODY), PATH).content == VALID


def test_chunked_body_is_read_from_the_server():
    environ = {"wsgi.input": BytesIO(BODY), "wsgi.input_terminated": True, "CONTENT_LENGTH": ""}

    assert views.serve(post(b"", **environ), PATH).content == VALID


def test_view_is_exempt_from_atomic_requests_on_every_database(monkeypatch):
    for alias in connections:
        monkeypatch.setitem(connections.settings[alias], "ATOMIC_REQUESTS", True)

    assert BaseHandler().make_view_atomic(views.serve) is views.serve

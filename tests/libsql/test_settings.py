"""The address, the token and TLS. These tests need no libSQL server."""

import logging
import ssl
import subprocess
import sys
from traceback import TracebackException

import pytest
from django.core.exceptions import ImproperlyConfigured

from django_mqlite.checks import checking
from django_mqlite.checks.libsql import check_durability
from django_mqlite.checks.sqlite import check_sqlite
from django_mqlite.libsql import OutcomeUnknown, ServerUnavailable, base
from tests.libsql.relay import DROP_REPLY, RESULT, pipeline_reply, relaying
from tests.support.engines import execute

TOKEN = "eyJ.secret.token"


def report_of(error):
    """Return the error as an error tracker sends it: with local variables and hidden causes."""
    if error is None:
        return ""
    report = TracebackException(
        type(error), error, error.__traceback__.tb_next, capture_locals=True
    )
    return "".join(report.format()) + report_of(error.__context__)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("NAME", "db.sqlite3"),
        ("NAME", "wss://localhost"),
        ("NAME", "http://localhost:99999"),
        ("NAME", f"libsql://localhost?authToken={TOKEN}"),
        ("NAME", f"https://user:{TOKEN}@localhost"),
        ("PASSWORD", f"{TOKEN}\r\nHost: other"),
        ("OPTIONS", {"auth_token": TOKEN}),
        ("OPTIONS", {"timeout": "5"}),
        ("OPTIONS", {"timeout": 0}),
    ],
)
def test_invalid_setting_is_refused_without_the_token(remote, key, value):
    remote.settings_dict[key] = value

    with pytest.raises(ImproperlyConfigured, match=key) as raised:
        remote.ensure_connection()

    assert TOKEN not in report_of(raised.value)


@pytest.mark.parametrize("fault", [DROP_REPLY, (401, TOKEN.encode()), (502, TOKEN.encode())])
def test_token_is_sent_but_in_no_error_and_no_log(remote, stub, caplog, fault):
    remote.settings_dict["PASSWORD"] = f"{TOKEN}\n"
    caplog.set_level(logging.DEBUG)
    stub.fail("DELETE", fault)

    with pytest.raises((OutcomeUnknown, ServerUnavailable)) as raised:
        execute(remote, "DELETE FROM t")

    assert stub.requests[0]["token"] == f"Bearer {TOKEN}"
    assert TOKEN not in report_of(raised.value) + caplog.text


def test_open_connection_sends_a_refreshed_token(remote, stub):
    for token in ("first", "second"):
        remote.settings_dict["PASSWORD"] = token
        execute(remote, "SELECT 1")

    assert [request["token"] for request in stub.requests] == ["Bearer first", "Bearer second"]


def test_interrupted_request_does_not_show_the_token(remote, monkeypatch):
    remote.settings_dict["PASSWORD"] = TOKEN
    monkeypatch.setattr("http.client.HTTPResponse.begin", sys.exit)

    with pytest.raises(SystemExit) as raised:
        execute(remote, "SELECT 1")

    assert TOKEN not in report_of(raised.value)


@pytest.fixture
def secure(subprocesses, tmp_path):
    """A stub with a self-signed certificate for 127.0.0.1, in cert.pem."""
    command = (
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=test "
        "-addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    with relaying(tls=context) as relay:
        yield relay


@pytest.mark.parametrize(("host", "is_trusted"), [("127.0.0.1", False), ("localhost", True)])
def test_wrong_certificate_is_refused(remote, secure, monkeypatch, tmp_path, host, is_trusted):
    remote.settings_dict["NAME"] = f"libsql://{host}:{secure.server_port}"
    if is_trusted:
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "cert.pem"))

    with pytest.raises(ServerUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        execute(remote, "DELETE FROM t")

    assert secure.requests == []


def test_stream_stays_on_tls(secure, remote, stub, monkeypatch, tmp_path):
    remote.settings_dict["NAME"] = f"libsql://127.0.0.1:{secure.server_port}"
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "cert.pem"))
    secure.fail("DELETE", pipeline_reply([RESULT] * 4, base_url=stub.url))

    for _ in range(2):
        execute(remote, "DELETE FROM t")

    assert (len(secure.requests), stub.requests) == (2, [])


def test_tests_never_use_the_real_database(remote):
    with pytest.raises(ImproperlyConfigured, match="empty database"):
        remote.creation.create_test_db(verbosity=0)


def test_checks_report_large_bodies_and_unsynced_commits(remote, settings):
    with checking("remote"):
        assert check_sqlite() == []
        settings.MQLITE = {"MAX_BODY_BYTES": 3_000_000}
        assert [message.id for message in check_sqlite()] == ["mqlite.E026"]
    assert [message.id for message in check_durability(remote, 1)] == ["mqlite.W008"]
    assert list(check_durability(remote, 2)) == []


def test_other_projects_do_not_load_the_engine(subprocesses):
    program = (
        "import sys, django; from django.conf import settings; "
        "settings.configure(INSTALLED_APPS=['django_mqlite']); django.setup(); "
        "import django_mqlite.management.commands.runworker; print(*sys.modules)"
    )

    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert {"urllib3", base.__name__}.isdisjoint(modules)

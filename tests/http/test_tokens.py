"""Root tokens as people write them, and the broker without authentication."""

import httpx
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.test import RequestFactory

from django_mqlite.http import views
from django_mqlite.http.authentication import Keyring, configured_keyring
from django_mqlite.http.broker import Broker
from tests.http.in_process import serve_in_process
from tests.http.serving import Client, start_server
from tests.support.workers import ALIAS

pytestmark = pytest.mark.rule("19.3")

FIRST, SECOND = "0123456789abcdef", "//dGhlIHNlY29uZA#;"


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    monkeypatch.delenv("MQLITE_TOKENS", raising=False)
    monkeypatch.delenv("MQLITE_CORS", raising=False)


@pytest.mark.parametrize("first_line", ["", "# the shop\r\n#\r\n  #old\r\n; note\r\n// note\r\n"])
def test_comments_and_byte_order_mark_of_a_file_are_skipped(tmp_path, caplog, first_line):
    path = tmp_path / "tokens"
    path.write_bytes(f"{first_line}{FIRST}\r\n\r\n{SECOND}  # billing\r\n".encode("utf-8-sig"))

    keyring = configured_keyring(ALIAS, path)

    assert keyring.tokens == (FIRST.encode(), SECOND.encode())
    assert caplog.records == []


def test_file_of_comments_has_no_token(tmp_path):
    (tmp_path / "tokens").write_text("# nobody yet\n")

    with pytest.raises(ImproperlyConfigured, match="has no token"):
        configured_keyring(ALIAS, tmp_path / "tokens")


@pytest.fixture(params=["MQLITE_TOKENS", "MQLITE['TOKENS']", "the tokens file"])
def keyring_of(request, monkeypatch, settings, tmp_path):
    """Return the keyring of these tokens, from each source."""

    def keyring_of(*tokens):
        if request.param == "the tokens file":
            (tmp_path / "tokens").write_text("\n".join(tokens), encoding="utf-8")
            return configured_keyring(ALIAS, tmp_path / "tokens")
        if request.param == "MQLITE_TOKENS":
            monkeypatch.setenv("MQLITE_TOKENS", ",".join(tokens))
        else:
            settings.MQLITE = {"TOKENS": tokens}
        return configured_keyring(ALIAS)

    return keyring_of


@pytest.mark.parametrize("word", ["false", "None", "0", "off", '"off"', '""', "---", "${TOKEN}"])
def test_token_that_is_not_a_secret_is_refused(keyring_of, word):
    with pytest.raises(ImproperlyConfigured, match=r"Token 2 of .* would have every right"):
        keyring_of(FIRST, word)


def test_short_token_works_and_warns_without_its_text(keyring_of, caplog):
    keyring = keyring_of(f"\ufeff{FIRST}", "hunter2")

    assert keyring.tokens == (FIRST.encode(), b"hunter2")
    (warning,) = caplog.messages
    assert "token 2 of" in warning
    assert "fewer than 16 characters" in warning
    assert "hunter2" not in warning


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "localhost:6754", "Origin": "http://localhost:6754"}, 200),
        ({"Host": "[::1]:6754"}, 200),
        ({"Host": "queue.test"}, 200),
        ({"Host": "my_broker:6754"}, 200),
        ({"Host": "other_broker:6754"}, 403),
        ({"Origin": "https://console.test"}, 200),
        ({"Origin": "https://foreign.test"}, 403),
        ({"Origin": "http://127.0.0.1:8000"}, 403),
        ({"Origin": "null"}, 403),
        ({"Host": "foreign.test:6754", "Origin": "http://foreign.test:6754"}, 403),
        ({"Host": "localhost.foreign.test"}, 403),
    ],
)
def test_open_broker_refuses_a_foreign_origin_or_host(file, settings, monkeypatch, headers, status):
    settings.ALLOWED_HOSTS = ["queue.test", "my_broker"]
    monkeypatch.setenv("MQLITE_CORS", "https://console.test")
    headers = {"Host": "127.0.0.1:6754", **headers}
    path = "mqlite.v1.AdminService/ListQueues"
    broker = Broker.configured(using=ALIAS, keyring=Keyring(using=ALIAS, is_open=True))
    monkeypatch.setattr(views, "_broker", lambda: broker)

    with serve_in_process(ALIAS, is_open=True) as asgi:
        answer = httpx.Client(transport=asgi).post(f"{asgi.url}/{path}", headers=headers)
    response = views.serve(RequestFactory().post("/", headers=headers), path)

    assert (answer.status_code, response.status_code) == (status, status)


def test_open_runbroker_ignores_the_wildcard_of_allowed_hosts(subprocesses, file, http, tmp_path):
    server = start_server("runbroker", file.name, tmp_path / "log", "--open", "--no-reaper")
    try:
        server.wait_ready()
        own = Client(url=server.url, http=http, headers={})
        foreign = Client(url=server.url, http=http, headers={"Host": "foreign.test"})

        assert own.call("Status")["auth"] is False
        assert foreign.refused("Status") == (403, "permission_denied")
    finally:
        server.end()

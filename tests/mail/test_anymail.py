"""django-anymail as the real backend, with a local imitation of Mailgun's API."""

from datetime import UTC, date, datetime
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from anymail.exceptions import AnymailCancelSend
from anymail.message import AnymailMessage
from anymail.signals import post_send, pre_send
from django.core import mail

from django_mqlite.models import Message
from django_mqlite.testing import drain

from .conftest import ANN, send


class Api(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.requests.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response_only(self.server.statuses.pop() if self.server.statuses else 200)
        self.end_headers()
        self.wfile.write(b'{"id": "<1@example.com>", "message": "Queued. Thank you."}')


@pytest.fixture
def api(use_backend, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Api) as api:
        api.requests, api.statuses = [], []
        Thread(target=api.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{api.server_port}/"
        use_backend("anymail.backends.mailgun.EmailBackend", api_key="key-77", api_url=url)
        yield api
        api.shutdown()


def test_extra_attributes_reach_the_backend(use_backend):
    use_backend("anymail.backends.test.EmailBackend")
    extras = {
        "tags": ["welcome"],
        "metadata": {"order": 17},
        "send_at": datetime(2030, 1, 1, tzinfo=UTC),
        "merge_data": {ANN: {"due": date(2030, 1, 2), "total": Decimal("1.50")}},
        "template_id": 7,
        "track_clicks": False,
    }
    email = AnymailMessage(to=[ANN], esp_extra={"pool": "eu"}, **extras)
    cid = email.attach_inline_image(b"\x89PNG\r\n", "logo.png", "png")
    email.send()

    drain(raise_errors=True)

    sent = mail.outbox[0].anymail_test_params
    assert {name: sent[name] for name in (*extras, "pool")} == {**extras, "pool": "eu"}
    assert [(part.cid, part.content) for part in sent["attachments"]] == [(cid, b"\x89PNG\r\n")]
    assert sent.keys().isdisjoint({"track_opens", "extra_headers"})


@pytest.mark.parametrize(
    ("status", "states"),
    [
        (400, ["dead_lettered"]),
        (429, ["scheduled", "completed"]),
        (503, ["scheduled", "completed"]),
    ],
)
def test_http_status_decides_about_a_retry(api, status, states):
    api.statuses = [status]
    send()

    assert b"key-77" not in bytes(Message.objects.get().body)
    assert [message.state for message in drain()] == states


@pytest.mark.parametrize(
    ("signal", "error", "requests"), [(post_send, KeyError, 1), (pre_send, AnymailCancelSend, 0)]
)
def test_receiver_that_raises_causes_no_retry(api, request, signal, error, requests):
    def receiver(**_):
        raise error

    signal.connect(receiver)
    request.addfinalizer(lambda: signal.disconnect(receiver))
    send()

    drain()

    assert (len(api.requests), Message.objects.count()) == (requests, 0)

"""The project of docs/webhooks.md, with a real worker and endpoints on loopback."""

import json
import time
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest
import requests
from standardwebhooks import Webhook

from tests.support.pages import blocks_of, python_block
from tests.support.quick_start import new_project
from tests.support.shop import answers
from tests.support.source import ROOT
from tests.support.tiers import DATABASE
from tests.support.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.rule("29.7")

PAGE = ROOT / "docs/webhooks.md"
SECRET = "whsec_" + "a" * 32
SETTINGS = """
DEBUG, ALLOWED_HOSTS = False, ["127.0.0.1"]
ADMINS = ["ops@example.com"]
MQLITE["HEALTH_MAX_AGE"] = 3
MQLITE["QUEUES"]["default"] = {}
CONSOLE = "django.core.mail.backends.console.EmailBackend"
MAILERS["default"] = {"BACKEND": "django_mqlite.mail.EmailBackend"}
MAILERS["default"]["OPTIONS"] = {"backend": CONSOLE}
"""
PUBLISH = """
from django.contrib.auth.models import User
from django.db import transaction
from shop.tasks import publish
owner = User.objects.create_user("ada", "ada@example.com")
for name in {names!r}:
    owner.endpoint_set.create(url=f"http://127.0.0.1:{port}/{{name}}", secret={secret!r})
with transaction.atomic():  # or the worker could disable an endpoint between two events
    for number in range(10):
        publish(owner, "order.placed", number)
with transaction.atomic():
    publish(owner, "order.placed", 10)
    transaction.set_rollback(True)
print("published")
"""
PUBLISH_AGAIN = """
from django.contrib.auth.models import User
from shop.tasks import publish
print(publish(User.objects.get(), "order.paid", 0))
"""
SEND_AGAIN = """
from shop.models import Endpoint
from shop.tasks import send_again
print(send_again(Endpoint.objects.get(enabled=False)))
"""
ALLOW_LOOPBACK = "http.config.ip_filter_allow_loopback_ips = True\n"
FIRST_ATTEMPTS = """
import json
from django.contrib.auth.models import User
from django_mqlite.models import Message
from django_mqlite.signals import message_abandoned, message_completed
from django_mqlite.testing import drain
from shop.tasks import publish
owner, due = User.objects.create_user("ada", "ada@example.com"), {{}}
def note(signal, visible_at=None, **facts):
    due[name] = visible_at and visible_at.timestamp()
message_abandoned.connect(note)
message_completed.connect(note)
for name in {names!r}:
    owner.endpoint_set.all().delete()
    owner.endpoint_set.create(url=f"http://127.0.0.1:{port}/{{name}}", secret={secret!r})
    publish(owner, "order.placed", 0)
    drain(retries=False)
    Message.objects.all().discard()
print(json.dumps(due))
"""
ENDLESS = 256 * 2**20
"""The bytes at which an endless body ends. A socket's buffers take far fewer."""


class Endpoints(ThreadingHTTPServer):
    """The path of a URL chooses the reply."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Reply)
        self.statuses = {"dead": 500, "gone": 410}
        self.events, self.ids = defaultdict(list), defaultdict(list)
        self.headers, self.endless = {}, set()
        self.times, self.sent = {}, {}


class Reply(BaseHTTPRequestHandler):
    def do_POST(self):
        name, body = self.path[1:], self.rfile.read(int(self.headers["Content-Length"]))
        Webhook(SECRET).verify(body, dict(self.headers))
        Event().wait(0.5 if name == "slow" else 0)
        self.server.events[name].append(json.loads(body)["data"])
        self.server.ids[name].append(self.headers["webhook-id"])
        self.server.times[name] = time.time(), json.loads(body)["timestamp"]
        self.send_response(self.server.statuses.get(name, 204))
        for header in self.server.headers.get(name, {}).items():
            self.send_header(*header)
        self.end_headers()
        sent = 0
        with suppress(OSError):
            while name in self.server.endless and sent < ENDLESS:
                sent += self.wfile.write(bytes(2**20))
        self.server.sent[name] = sent

    def log_message(self, *details):
        pass


@pytest.fixture
def endpoints():
    with Endpoints() as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def walk(tmp_path, subprocesses):
    with new_project(tmp_path, on_postgresql=DATABASE == "postgresql") as walk:
        for block in blocks_of(PAGE):
            if block.text.startswith("# shop/"):
                walk.write(block)
        walk.append("shop/settings.py", SETTINGS)
        walk.append("shop/urls.py", python_block("production.md", "import health"))
        walk.manage("makemigrations", "shop")
        walk.manage("migrate")
        yield walk


def publish(walk, endpoints, *names):
    walk.evaluate(PUBLISH.format(names=names, port=endpoints.server_port, secret=SECRET))


def test_dead_and_slow_endpoints_disturb_nobody(walk, endpoints):
    def health():
        return requests.get(f"http://127.0.0.1:{walk.port}/health/queues/", timeout=9).status_code

    walk.append("shop/tasks.py", ALLOW_LOOPBACK)
    walk.leave_running("runserver", f"python manage.py runserver --noreload {walk.port}")
    # The worker starts first, because it would rightly mail an alert about an old backlog.
    walk.leave_running("runworker", "python manage.py runworker --threads 4")
    wait_until(lambda: answers(walk.port) and " serves " in walk.log("runworker"), "the start")

    publish(walk, endpoints, "dead", "slow", "gone", "a", "b")
    events, numbers = endpoints.events, [*range(10)]
    wait_until(lambda: len(events["dead"]) >= 3 and len(events["slow"]) == 10, "the events")

    assert health() == 200
    assert "WARNING: Queue webhooks has work that waits for #1," in walk.manage("mqlite", "health")
    assert (events["a"], events["b"], events["slow"], events["gone"]) == (*[numbers] * 3, [0])
    assert ({*events["dead"]}, len({*endpoints.ids["dead"]})) == ({0}, 1)

    del endpoints.statuses["gone"]
    walk.evaluate(SEND_AGAIN)
    wait_until(lambda: events["gone"] == [0, *numbers], "the events to be sent again")
    assert endpoints.ids["gone"][0] == endpoints.ids["gone"][1]

    walk.running["runworker"].terminate()
    assert walk.running["runworker"].wait(PATIENCE) == 0
    walk.evaluate(PUBLISH_AGAIN)
    wait_until(lambda: health() == 503, "the missing worker to be noticed")
    walk.end()
    assert walk.log("runworker").count("Subject: Your webhook is disabled") == 1
    assert "ops@example.com" not in walk.log("runworker") + walk.log("runserver")


@pytest.mark.any_database
def test_any_reply_is_handled_in_a_project_with_naive_local_times(walk, endpoints):
    walk.append("shop/settings.py", 'USE_TZ, TIME_ZONE = False, "Asia/Tokyo"\n')
    walk.append("shop/tasks.py", ALLOW_LOOPBACK)
    start = time.time()
    followed = {"seconds": "600", "date": formatdate(start + 1_800, usegmt=True)}
    capped = {"huge": "9" * 30, "far": "Fri, 31 Dec 9999 23:59:59 GMT"}
    ignored = {"zero": "0", "past": formatdate(0), "word": "soon", "negative": "-5", "empty": ""}
    ignored |= {"digits": "9" * 5_000, "year": f"Fri, 31 Dec {'9' * 30} 23:59:59 GMT"}
    for name, value in (followed | capped | ignored).items():
        endpoints.statuses[name], endpoints.headers[name] = 429, {"Retry-After": value}
    endless = {"ok": 200, "moved": 307, "error": 500}
    endpoints.statuses |= endless
    endpoints.endless, endpoints.headers["moved"] = {*endless}, {"Location": "/elsewhere"}
    names = [*followed, *capped, *ignored, *endless]

    code = FIRST_ATTEMPTS.format(names=names, port=endpoints.server_port, secret=SECRET)
    due = json.loads(walk.evaluate(code))

    assert [*endpoints.events] == names  # so each has a valid signature, and none was redirected
    sent_at = datetime.fromisoformat(endpoints.times["ok"][1])
    assert (sent_at.tzinfo, sent_at.timestamp() >= start) == (UTC, True)

    assert due.pop("ok") is None
    pauses = {name: at - endpoints.times[name][0] for name, at in due.items()}
    assert 599 < pauses.pop("seconds") < 600 + PATIENCE
    assert 1_798 < due["date"] - start < 1_800 + PATIENCE
    assert [name for name in capped if not 3_599 < pauses[name] < 3_600 + PATIENCE] == []
    assert [name for name in (*ignored, "moved") if not 0.9 < pauses[name] < 2 * PATIENCE] == []

    wait_until(lambda: {*endless} <= {*endpoints.sent}, "the endless bodies to end")
    assert [name for name in endless if endpoints.sent[name] >= ENDLESS] == []


@pytest.mark.exhaustive
def test_internal_address_is_refused_and_the_calls_can_be_changed(walk, endpoints):
    publish(walk, endpoints, *"abcdefgh")
    change = python_block("webhooks.md", "endpoint-8")
    count = (
        "\nprint(*(send_webhook.calls.filter(state=s).count() for s in ('failed', 'scheduled')))"
    )

    assert walk.evaluate(change + count) == "10 10"
    assert "InvalidIPAddress" in walk.manage("runworker", "--burst")
    assert endpoints.events == {}
    assert "Ran 1 test" in walk.manage("test", "shop")

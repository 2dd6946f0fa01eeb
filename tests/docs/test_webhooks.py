"""The project of docs/webhooks.md, with a real worker and endpoints on loopback."""

import json
from collections import defaultdict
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


class Endpoints(ThreadingHTTPServer):
    """The path of a URL chooses the reply."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Reply)
        self.statuses = {"dead": 500, "gone": 410}
        self.events, self.ids = defaultdict(list), defaultdict(list)


class Reply(BaseHTTPRequestHandler):
    def do_POST(self):
        name, body = self.path[1:], self.rfile.read(int(self.headers["Content-Length"]))
        Webhook(SECRET).verify(body, dict(self.headers))
        Event().wait(0.5 if name == "slow" else 0)
        self.server.events[name].append(json.loads(body)["data"])
        self.server.ids[name].append(self.headers["webhook-id"])
        self.send_response(self.server.statuses.get(name, 204))
        self.end_headers()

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

    walk.append("shop/tasks.py", "http.config.ip_filter_allow_loopback_ips = True\n")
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


@pytest.mark.exhaustive
def test_internal_address_is_refused_and_the_calls_can_be_changed(walk, endpoints):
    publish(walk, endpoints, *"abcdefgh")
    change = python_block("webhooks.md", "postpone(")
    count = (
        "\nprint(*(send_webhook.calls.filter(state=s).count() for s in ('failed', 'scheduled')))"
    )

    assert walk.evaluate(change + count) == "10 10"
    assert "InvalidIPAddress" in walk.manage("runworker", "--burst")
    assert endpoints.events == {}
    assert "Ran 1 test" in walk.manage("test", "shop")

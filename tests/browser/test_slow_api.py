"""The project of docs/slow-api.md, with a real worker, a stub of the API, and a browser."""

import json
import re
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest

from tests.support.pages import blocks_of, python_block
from tests.support.quick_start import new_project
from tests.support.shop import answers
from tests.support.source import ROOT
from tests.support.tiers import DATABASE
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.xdist_group("browser"), pytest.mark.rule("26.43")]

SETTINGS = """
INSTALLED_APPS += ["django_mqlite.workflows"]
OCR_URL = "http://127.0.0.1:{port}/"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
MQLITE["QUEUES"]["default"] = {{}}
LOGIN_URL = "/admin/login/"
CONSOLE = "django.core.mail.backends.console.EmailBackend"
MAILERS["default"] = {{"BACKEND": "django_mqlite.mail.EmailBackend"}}
MAILERS["default"]["OPTIONS"] = {{"backend": CONSOLE}}
"""
URLS = """
from django.urls import include
from shop.views import show_document

urlpatterns += [
    path("progress/", include("django_mqlite.progress.urls")),
    path("documents/<int:pk>/", show_document),
]
"""
START = """
from django.contrib.auth.models import User
from shop.tasks import start
for name, urls in {documents!r}:
    users = User.objects.filter(username=name)
    start(users.first() or User.objects.create_superuser(name, "a@example.com", "secret"), urls)
print("started")
"""
RESUME = """
from django_mqlite.models import Queue
ocr = Queue.objects.get(name="ocr")
print(any(pause.until - pause.since > 60_000 for pause in ocr.pauses()) and ocr.resume())
"""


class Api(ThreadingHTTPServer):
    """The first word of a page's URL chooses the reply. A `held` page waits for `release`."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Reply)
        self.calls, self.release, self.is_closing = Counter(), Event(), Event()


class Reply(BaseHTTPRequestHandler):
    def do_POST(self):
        url = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["url"]
        api, kind = self.server, url.partition(" ")[0]
        api.calls[url] += 1
        is_first = api.calls[url] == 1
        if (kind == "dead" and not api.release.is_set()) or (kind == "hanging" and is_first):
            api.is_closing.wait(PATIENCE)
            return
        if kind == "held":
            api.release.wait(PATIENCE)
        delay = "600" if "refused" in url else "1" if kind == "throttled" and is_first else None
        self.send_response(429 if delay else 200)
        self.send_header("Retry-After", delay or "")
        self.end_headers()
        self.wfile.write(b"text")

    def log_message(self, *details):
        pass


@pytest.fixture
def api():
    with Api() as server:
        server.handle_error = lambda *details: None  # the worker has hung up
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.is_closing.set()
        server.release.set()
        server.shutdown()


@pytest.fixture
def walk(tmp_path, api, subprocesses):
    with new_project(tmp_path, on_postgresql=DATABASE == "postgresql") as walk:
        for block in blocks_of(ROOT / "docs/slow-api.md"):
            if block.text.startswith("# shop/"):
                walk.write(block)
            elif block.language == "django":
                (template := tmp_path / block.text.split()[1]).parent.mkdir(parents=True)
                template.write_text(block.text)
        walk.append("shop/settings.py", SETTINGS.format(port=api.server_port))
        walk.append("shop/urls.py", URLS)
        walk.manage("makemigrations", "shop")
        walk.manage("migrate")
        yield walk


def start_worker(walk, name):
    walk.leave_running(name, "python manage.py runworker --threads 8")


def mails(walk):
    logs = "".join(walk.log(name) for name in walk.running if name != "runserver")
    return sorted(re.findall(r"^Subject: Document (.*)", logs, re.MULTILINE))


def test_recipe_survives_a_killed_worker_and_stops_when_cancelled(walk, api, page):
    documents = [
        ("ada", ["throttled 1", "fine 1", "fine 2", "held 1"]),
        ("bob", ["fine 3", "refused 1", "held 2", "held refused", "fine never"]),
        ("eve", ["held 3", "held 4"]),
    ]
    walk.evaluate(START.format(documents=documents))
    walk.leave_running("runserver", f"python manage.py runserver --noreload {walk.port}")
    wait_until(lambda: answers(walk.port), "the server")

    def visit(number):
        page.context.clear_cookies()
        page.goto(f"http://127.0.0.1:{walk.port}/documents/{number}/")
        page.get_by_label("Username").fill(documents[number - 1][0])
        page.get_by_label("Password").fill("secret")
        page.get_by_role("button", name="Log in").click()

    def cancel():
        page.get_by_role("button", name="Cancel").click()
        page.get_by_text("Cancelling…").wait_for()

    visit(1)
    page.get_by_text("Waiting…").wait_for()
    start_worker(walk, "first")
    wait_until(lambda: walk.evaluate(RESUME) == "True", "the pause after the long Retry-After")
    page.get_by_text("3 of 4 succeeded.").wait_for()
    assert page.get_by_role("progressbar").get_attribute("value") == "75"

    wait_until(lambda: sum(url.startswith("held") for url in [*api.calls]) == 5, "the held pages")
    visit(3)
    walk.running["first"].kill()
    walk.running["first"].wait()
    cancel()
    start_worker(walk, "second")
    page.get_by_text("Cancelled.").wait_for()

    wait_until(lambda: api.calls["held 2"] == api.calls["held refused"] == 2, "the retries")
    wait_until(lambda: api.calls["held 1"] == 2, "the retry of the first document")
    visit(2)
    cancel()
    calls = api.calls.copy()
    api.release.set()
    page.locator("[data-cancelled]").wait_for()

    assert page.locator("mqlite-progress").inner_text().strip() == "Cancelled. 2 of 5 succeeded."
    wait_until(lambda: len(mails(walk)) == 3, "the mails")
    assert mails(walk) == ["1 is ready", "2 is cancelled", "3 is cancelled"]
    assert api.calls == calls
    assert [calls[url] for url in ("held 3", "held 4", "refused 1", "fine never")] == [1, 1, 1, 0]


def test_recipe_reports_a_page_that_keeps_timing_out(walk, api):
    assert "OK" in (output := walk.manage("test"))
    assert "mqlite.W038" not in output
    tasks = walk.directory / "shop/tasks.py"
    source = tasks.read_text().replace("timeout=60", "timeout=0.5, backoff=0")
    tasks.write_text(source.replace("timeout=30", "timeout=1"))
    walk.evaluate(START.format(documents=[("ada", ["hanging"]), ("bob", ["dead", "fine"])]))

    start_worker(walk, "worker")

    wait_until(lambda: len(mails(walk)) == 2, "the mails")
    assert mails(walk) == ["1 is ready", "2 is incomplete"]
    assert api.calls["dead"] == 3
    assert "ran longer than its timeout" in walk.log("worker")

    api.release.set()
    walk.manage("shell", "-c", python_block("slow-api.md", "reopen("))

    wait_until(lambda: len(mails(walk)) == 3, "the mail of the reopened run")
    assert mails(walk) == ["1 is ready", "2 is incomplete", "2 is ready"]

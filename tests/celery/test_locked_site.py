"""A site whose views call delay() stays up on a real server while an import holds the lock."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.neighbors.conftest import project  # noqa: F401 - a fixture
from tests.support.shop import answers, free_port
from tests.support.systems import posix_only
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [
    posix_only,
    pytest.mark.rule("28.1"),
    pytest.mark.sqlite_only("one transaction blocks every writer"),
    pytest.mark.not_on_libsql("the server ends long transactions"),
]

VIEWS = """
import asyncio

from django.contrib.auth.models import Group
from django.core.signals import request_finished
from django.http import HttpResponse

from tests.neighbors.sums.tasks import note

postponed = []

def form(request):
    note.delay("form")
    return HttpResponse()

async def coroutine(request):
    return form(request)

async def thread(request):
    return await asyncio.to_thread(form, request)

def afterwards(request):
    postponed.append("afterwards")
    return HttpResponse()

def send_postponed(**_):
    while postponed:
        note.delay(postponed.pop())

request_finished.connect(send_postponed)
urlpatterns += [path(view.__name__, view) for view in (form, coroutine, thread, afterwards)]
urlpatterns += [path("page", lambda request: HttpResponse(Group.objects.count()))]
"""

SETTINGS = """
DATABASES["default"]["OPTIONS"] = {"timeout": 0.5}
"""

SERVERS = {
    "gunicorn": "-m gunicorn mysite.wsgi --workers 2 --timeout 0 --bind 127.0.0.1:{}",
    "uvicorn": "-m uvicorn mysite.asgi:application --port {}",
}


STATUSES = {"form": 500, "coroutine": 500, "thread": 500, "afterwards": 200}


@pytest.mark.parametrize("server", SERVERS)
def test_site_serves_pages_and_logs_the_sends_that_fail(project, server):  # noqa: F811
    project.install_celery(files={"mysite/urls.py": VIEWS, "mysite/settings.py": SETTINGS})
    port = free_port()

    def get(view):
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as visitor:
            visitor.request("GET", f"/{view}")
            return visitor.getresponse().status

    with (
        project.running(*SERVERS[server].format(port).split()) as site,
        closing(sqlite3.connect(project.database["NAME"])) as importer,
        ThreadPoolExecutor(2) as visitors,
    ):
        wait_until(lambda: answers(port), "the server to start")
        importer.execute("BEGIN IMMEDIATE")
        for view, status in STATUSES.items():
            assert list(visitors.map(get, [view, view])) == [status, status]
            assert get("page") == 200
        site.wait_said("was not sent: OperationalError", 2 * len(STATUSES))
        importer.rollback()

        assert get("form") == 200
        assert importer.execute("SELECT count(*) FROM mqlite_messages").fetchall() == [(1,)]
    assert site.output.count("Internal Server Error: /form") == 2

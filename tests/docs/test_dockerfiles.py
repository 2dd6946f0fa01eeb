"""The commands of the manual's Dockerfiles run as PID 1, with tini, Supervisor and gunicorn."""

import json
import os
import re
import shutil
import subprocess
import sys
from configparser import ConfigParser
from contextlib import suppress
from pathlib import Path
from threading import Thread
from urllib.request import urlopen

import psutil
import pytest

from tests.support.launchers import UNSHARE, skip_without_containers
from tests.support.pages import block_of
from tests.support.shop import free_port
from tests.support.waiting import PATIENCE, wait_until

CONFIGURATION = block_of("containers.md", "ini").text
FILES = {
    "supervisord.conf": CONFIGURATION.replace("0.0.0.0", "127.0.0.1").replace("=/tmp/", "="),
    "manage.py": "from django.core.management import execute_from_command_line as run; run()",
    "shop/__init__.py": "",
    "shop/settings.py": """
SECRET_KEY = "not a secret"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django_mqlite", "shop"]
DATABASES = {"default": {"ENGINE": "django_mqlite.sqlite3", "NAME": "db.sqlite3"}}
MQLITE = {"QUEUES": {"mail": {}}}
""",
    "shop/wsgi.py": """
from django.core.wsgi import get_wsgi_application
application = get_wsgi_application()
""",
    "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path
from django_mqlite import enqueue

urlpatterns = [path("", lambda request: HttpResponse(enqueue("mail", 1).pk))]
""",
    "shop/handlers.py": """
import subprocess
from django_mqlite import handler

@handler("mail")
def send(message):
    subprocess.run("echo sending; until [ -e go-on ]; do sleep 0.05; done", shell=True, check=True)
    print("mail sent")
""",
}


class Container:
    """A PID namespace whose output goes to a pipe, as in Docker."""

    def __init__(self, directory):
        self.directory, self.port, self.output = directory, free_port(), ""

    def start(self, page):
        lines = re.findall(r"(?m)^(?:ENTRYPOINT|CMD) (.*)", block_of(page, "dockerfile").text)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {"PATH": path, "PORT": str(self.port), "HOME": str(self.directory)}
        self.popen = subprocess.Popen(
            [*UNSHARE, "--kill-child", *(word for line in lines for word in json.loads(line))],
            cwd=self.directory,
            env={**os.environ, **own, "DJANGO_SETTINGS_MODULE": "shop.settings"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.reader = Thread(target=self._read)
        self.reader.start()
        (self.init,) = wait_until(psutil.Process(self.popen.pid).children, "the first process")

    def _read(self):
        with self.popen.stdout as lines:
            for line in lines:
                self.output += line

    def wait_for(self, text, count=1):
        wait_until(lambda: self.output.count(text) >= count or not self.reader.is_alive(), text)
        assert self.output.count(text) >= count, self.output

    def worker(self):
        return next(p for p in self.init.children(recursive=True) if "runworker" in p.cmdline())

    def request(self):
        with suppress(OSError), urlopen(f"http://127.0.0.1:{self.port}/", timeout=PATIENCE) as page:
            return page.read()


@pytest.fixture
def container(subprocesses, tmp_path, monkeypatch):
    skip_without_containers()
    if not shutil.which("tini"):
        pytest.skip("NOT TESTED: tini is not installed")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    (tmp_path / "shop").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    container = Container(tmp_path)
    yield container
    container.popen.kill()
    container.popen.wait()
    container.reader.join()


def test_one_container_replaces_its_worker_and_lets_a_task_finish(container):
    container.start("containers.md")
    container.wait_for(" serves ")
    container.worker().terminate()  # by default, Supervisor would accept its exit code of 0
    container.wait_for(" serves ", 2)
    container.worker().kill()
    wait_until(container.request, "the web server")
    container.wait_for("sending")

    container.init.terminate()
    container.wait_for("starting no new work")
    container.wait_for("stopped: web (exit status 0)")
    (container.directory / "go-on").touch()

    assert container.popen.wait(PATIENCE) == 0
    container.wait_for("mail sent")
    container.wait_for("stopped: worker (exit status 0)")


def test_supervisor_waits_longer_than_the_worker_and_less_than_the_platform():
    (parser := ConfigParser()).read_string(CONFIGURATION)
    worker = parser["program:worker"]

    timeout = int(worker["command"].partition("--shutdown-timeout")[2])

    assert timeout + 5 <= int(worker["stopwaitsecs"]) < 30


@pytest.mark.parametrize("page", ["workers.md", "containers.md"])
def test_term_during_the_imports_ends_the_container(container, page):
    slow_import = "import signal; print('importing', flush=True); signal.pause()"
    (container.directory / "shop/__init__.py").write_text(slow_import)
    container.start(page)
    container.wait_for("importing")

    container.init.terminate()

    assert container.popen.wait(PATIENCE) == 143

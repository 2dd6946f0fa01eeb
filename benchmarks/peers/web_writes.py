"""How many requests does a threaded web server answer if its view writes a row on SQLite?

The project comes from `startproject`, and has one package's setup. gunicorn runs it in one
process with eight threads. Eight clients each send a request after every answer, and the view reads
one row and inserts one. Ratios are calculated within a round.
"""

import os
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from django.conf import settings

from benchmarks.measure import ROUNDS, Row, percentiles, spread
from benchmarks.peers.contenders import ENVIRONMENT
from benchmarks.peers.packages import prepare
from benchmarks.processes import ROOT, free_port, is_listening, wait_until
from benchmarks.settings import OWN_ENGINE

THREADS = 8
SECONDS = float(os.environ.get("MQLITE_BENCHMARK_SECONDS", "5"))
"""Seconds of each round."""

BASELINE = "no queue"
MQLITE = "INSTALLED_APPS += ['django_mqlite']\n"
SETUPS = {
    BASELINE: "",
    "django-ox": "INSTALLED_APPS += ['django_ox']\n",
    "django-mqlite": f"{MQLITE}DATABASES['default']['ENGINE'] = {OWN_ENGINE!r}\n",
    "django-mqlite on Django's engine": (
        f"{MQLITE}from django_mqlite.conf import sqlite_options\n"
        "DATABASES['default']['OPTIONS'] = sqlite_options()\n"
    ),
}
"""The lines that are added to the settings of the new project."""

URLS = """
from django.contrib.auth.models import Group, User
from django.http import HttpResponse
from django.urls import path
from uuid import uuid4

def write(request):
    user = User.objects.get(username="ada")
    return HttpResponse(Group.objects.create(name=f"{user} {uuid4()}").pk)

urlpatterns = [path("", write)]
"""
CREATE_USER = "from django.contrib.auth.models import User; User.objects.create(username='ada')"
VARIABLES = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": str(ROOT)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    rate: float
    """Successful requests per second."""
    times_ms: list[float]
    errors: int


def run() -> list[Row]:
    if reason := prepare(ENVIRONMENT):
        raise SystemExit(f"The environment of the peers {reason}.")
    projects = [
        (name, start_project(settings.DIRECTORY / f"project-{number}", lines))
        for number, (name, lines) in enumerate(SETUPS.items())
    ]
    rounds: dict[str, list[Round]] = defaultdict(list)
    for _ in range(ROUNDS):
        for name, project in projects:
            with serving(project) as port:
                measure(port, seconds=0.5)  # loads the URLconf and starts the threads
                rounds[name].append(measure(port, seconds=SECONDS))
        projects.reverse()
    return [row(name, rounds[name], rounds[BASELINE]) for name in SETUPS]


def start_project(project: Path, lines: str) -> Path:
    """Create a project with the view, add `lines` to its settings, and migrate its database."""
    project.mkdir()
    command = [ENVIRONMENT.python, "-m", "django"]
    subprocess.run([*command, "startproject", "shop", project], check=True)
    with (project / "shop" / "settings.py").open("a", encoding="utf-8") as file:
        file.write(f"DEBUG = False\nALLOWED_HOSTS = ['127.0.0.1']\n{lines}")
    (project / "shop" / "urls.py").write_text(URLS, encoding="utf-8")
    for arguments in (["migrate"], ["shell", "-c", CREATE_USER]):
        subprocess.check_output([*command, *arguments], cwd=project, env=os.environ | VARIABLES)
    return project


@contextmanager
def serving(project: Path) -> Iterator[int]:
    """Run gunicorn; yield its port."""
    port = free_port()
    options = [f"--threads={THREADS}", f"--bind=127.0.0.1:{port}", "--log-level=warning"]
    command = [ENVIRONMENT.python, "-m", "gunicorn", *options, "shop.wsgi"]
    with subprocess.Popen(command, cwd=project, env=os.environ | VARIABLES) as server:
        try:
            wait_until(lambda: is_listening(port), server)
            yield port
        finally:
            server.terminate()


def measure(port: int, *, seconds: float) -> Round:
    started = time.perf_counter()
    with ThreadPoolExecutor(THREADS) as pool:
        clients = [pool.submit(send_requests, port, started + seconds) for _ in range(THREADS)]
        answers = [answer for client in clients for answer in client.result()]
    errors = sum(status != 200 for status, _ in answers)
    return Round(
        rate=(len(answers) - errors) / (time.perf_counter() - started),
        times_ms=[ms for _, ms in answers],
        errors=errors,
    )


def send_requests(port: int, until: float) -> list[tuple[int, float]]:
    """Send one request after another; return the status and the milliseconds of each."""
    answers = []
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as client:
        while (started := time.perf_counter()) < until:
            client.request("GET", "/")
            response = client.getresponse()
            response.read()
            answers.append((response.status, (time.perf_counter() - started) * 1_000))
    return answers


def row(name: str, rounds: list[Round], baseline: list[Round]) -> Row:
    rates = [result.rate for result in rounds]
    ratios = [rate / result.rate for rate, result in zip(rates, baseline, strict=True)]
    return {
        "name": name,
        "requests/s": round(statistics.median(rates)),
        "spread": spread(rates),
        "times as fast": round(statistics.median(ratios), 2),
        **percentiles([ms for result in rounds for ms in result.times_ms]),
        "errors": sum(result.errors for result in rounds),
    }

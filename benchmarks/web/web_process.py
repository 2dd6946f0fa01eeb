"""What does the app add to the start, the first enqueue and the memory of a web process?

The project has the admin. Its second form also has a tasks module, and either Django's immediate
backend or this package's. The first request loads the URLconf with the admin's URLs, and does not
use the queue. Each ratio is the median over pairs of consecutive starts.
"""

import json
import os
import statistics
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.measure import ROUNDS, Row
from benchmarks.processes import ROOT

FRAMEWORK = "django.tasks" if find_spec("django.tasks") else "django_tasks"
START = """
import sys, time
times = [time.perf_counter()]
from django.core.wsgi import get_wsgi_application
application = get_wsgi_application()
times.append(time.perf_counter())
request = {"REQUEST_METHOD": "GET", "HTTP_HOST": "localhost", "wsgi.input": sys.stdin}
assert application(request, lambda *_: None).content == b"/admin/"
times.append(time.perf_counter())
from django.db import connection
import urls
connection.cursor().execute("SELECT count(*) FROM sqlite_master")
before = time.perf_counter()
urls.enqueue_once()
enqueue = time.perf_counter() - before
import psutil
memory = psutil.Process().memory_info().rss
print([(times[1] - times[0]) * 1e3, (times[2] - times[0]) * 1e3, enqueue * 1e3, memory / 1e6])
"""
SETTINGS = """
SECRET_KEY = "benchmark"
ALLOWED_HOSTS = ["localhost"]
ROOT_URLCONF = "urls"
INSTALLED_APPS = [f"django.contrib.{{name}}" for name in ("admin", "auth", "contenttypes")] + {apps}
DATABASES = {{"default": {{
    "ENGINE": "django.db.backends.sqlite3",
    "NAME": {database!r},
    "OPTIONS": {{"init_command": "PRAGMA synchronous = OFF"}},  # the disk is not measured
}}}}
{more}
"""
URLS = """
from django.contrib import admin
from django.http import HttpResponse
from django.urls import path, reverse
{imports}
def home(request):
    return HttpResponse(reverse("admin:index"))
def enqueue_once():
    {enqueue}
urlpatterns = [path("", home), path("admin/", admin.site.urls)]
"""
TASKS = f"""
from {FRAMEWORK} import task
@task
def greet(name):
    pass
"""
BACKENDS = (
    f"{FRAMEWORK}.backends.immediate.ImmediateBackend",
    "django_mqlite.task_backend.MqliteBackend",
)


def run() -> list[Row]:
    with TemporaryDirectory() as name:
        directory = Path(name)
        return [
            *compare("messages", [write_project(directory, app, False) for app in (False, True)]),
            *compare("tasks", [write_project(directory, app, True) for app in (False, True)]),
        ]


def write_project(directory: Path, has_app: bool, has_tasks: bool) -> Path:
    """Write a project whose view enqueues, migrate it, and return its directory."""
    project = directory / f"app-{has_app}-tasks-{has_tasks}"
    project.mkdir()
    more, imports, enqueue = "", "", "pass"
    if has_tasks:
        more = f"TASKS = {{'default': {{'BACKEND': {BACKENDS[has_app]!r}}}}}"
        imports, enqueue = "from tasks import greet", "greet.enqueue('Ada')"
        (project / "tasks.py").write_text(TASKS)
    elif has_app:
        more = "MQLITE = {'QUEUES': {'jobs': {}}}"
        imports, enqueue = "from django_mqlite import enqueue", "enqueue('jobs', 'Ada')"
    apps = ["django_tasks"] if has_tasks and FRAMEWORK == "django_tasks" else []
    apps += ["django_mqlite"] if has_app else []
    settings = SETTINGS.format(apps=apps, database=str(project / "db.sqlite3"), more=more)
    (project / "settings.py").write_text(settings)
    (project / "urls.py").write_text(URLS.format(imports=imports, enqueue=enqueue))
    python(project, "-m", "django", "migrate", "--skip-checks")
    python(project, "-c", START)  # writes the bytecode
    return project


def compare(name: str, projects: list[Path]) -> list[Row]:
    """Start the projects without and with the app in turns; return their medians and ratios."""
    pairs = [
        [json.loads(python(project, "-c", START)) for project in projects]
        for _ in range(3 * ROUNDS)
    ]
    rows: list[Row] = []
    for index, label in enumerate(
        ("start, ms", "start and first request, ms", "first enqueue, ms", "resident MB")
    ):
        without, with_app = ([pair[side][index] for pair in pairs] for side in (0, 1))
        ratio = statistics.median(b / a for a, b in zip(without, with_app, strict=True))
        is_comparable = "enqueue" not in label
        rows.append(
            {
                "name": f"{name}: {label}",
                "without the app": round(statistics.median(without), 1) if is_comparable else "",
                "with the app": round(statistics.median(with_app), 1),
                "ratio": round(ratio, 2) if is_comparable else "",
            }
        )
    return rows


def python(project: Path, *arguments: str) -> bytes:
    """Run Python in the project, with a bytecode cache of its own, as a deployment has one."""
    environment = {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTHONPATH": str(ROOT),
        "PYTHONDONTWRITEBYTECODE": "",
        "PYTHONPYCACHEPREFIX": str(project.parent / "bytecode"),
    }
    return subprocess.check_output([sys.executable, *arguments], cwd=project, env=environment)

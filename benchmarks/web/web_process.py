"""What does the app add to the start and the memory of a web process with the admin?"""

import statistics
import subprocess
import sys

from benchmarks.measure import ROUNDS, Row
from benchmarks.processes import ROOT

START = """
import sys, time
started = time.perf_counter()
from django.conf import settings
from django.core.wsgi import get_wsgi_application
apps = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(INSTALLED_APPS=apps + sys.argv[1:], DATABASES={"default": database})
get_wsgi_application()
spent = time.perf_counter() - started
import psutil
print(spent * 1e3, psutil.Process().memory_info().rss / 1e6)
"""
PROJECTS = {"without the app": [], "with the app": ["django_mqlite"]}


def run() -> list[Row]:
    rounds = [{name: start(apps) for name, apps in PROJECTS.items()} for _ in range(ROUNDS)]
    return [
        {
            "name": name,
            "start, ms": round(statistics.median(starts[name][0] for starts in rounds)),
            "resident MB": round(statistics.median(starts[name][1] for starts in rounds), 1),
        }
        for name in PROJECTS
    ]


def start(apps: list[str]) -> list[float]:
    output = subprocess.check_output([sys.executable, "-c", START, *apps], cwd=ROOT)
    return [float(number) for number in output.split()]

"""Projects from the templates of Django and Wagtail, with the settings that the manual adds."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest

from tests.support import postgresql
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE
from tests.support.workers import IS_POSTGRESQL, Worker

# Not collected without the variable: other environments lack the packages, and some forbid skips.
# Every environment has django-tenants.
collect_ignore = [
    path.name
    for path in Path(__file__).parent.glob("test_*.py")
    if not (os.environ.get("MQLITE_TEST_NEIGHBORS") or path.match("test_tenant*"))
]

QUEUE_SETTINGS = """
DATABASES = {{"default": {database!r}}}
INSTALLED_APPS += ["django_mqlite"]
TASKS = {{"default": {{"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}}}
"""

CELERY_SETTINGS = """
DATABASES = {{"default": {database!r}}}
INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery", "tests.neighbors.sums"]
CELERY_BROKER_URL = "mqlite://"
MQLITE = {{"QUEUES": {{"celery": {{"lock_duration": 5}}}}}}  # for the tasks that kill their worker
"""

CELERY_APP = """
import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""


def end(process: Worker) -> None:
    """Kill the process and its descendants."""
    with suppress(psutil.NoSuchProcess):
        family = psutil.Process(process.pid).children(recursive=True)
        process.kill()
        for descendant in family:
            with suppress(psutil.NoSuchProcess):
                descendant.kill()


@dataclass(frozen=True)
class Project:
    """A project named mysite, with an empty database."""

    directory: Path
    database: dict[str, str]
    variables: dict[str, str] = field(default_factory=dict)

    def start(self, *arguments: str, stdin: int = subprocess.DEVNULL) -> Worker:
        """Start Python with these arguments in the project's directory."""
        log = self.directory.parent / f"{len(list(self.directory.parent.glob('*.log')))}.log"
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        del environment["DJANGO_SETTINGS_MODULE"]  # manage.py has the project's
        environment |= self.variables
        with log.open("wb") as output:
            popen = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.directory,
                env=environment,
                stdin=stdin,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        return Worker(popen=popen, log=log)

    def run(self, *arguments: str) -> str:
        """Run Python with these arguments; return its output, or fail with it."""
        process = self.start(*arguments)
        try:
            assert process.exit_code(seconds=5 * PATIENCE) == 0, process.output
        finally:
            process.kill()
        return process.output

    def append(self, file: str, text: str) -> None:
        with (self.directory / file).open("a") as stream:
            stream.write(text)

    def install_queue(self, settings: str) -> None:
        """Add the queue to the file with the settings."""
        self.append(settings, QUEUE_SETTINGS.format(database=self.database))

    def install_shop(self, settings: str) -> None:
        """Create and migrate a project with the queue, the app `shop` and these settings."""
        self.run("-m", "django", "startproject", "mysite", ".")
        self.install_queue("mysite/settings.py")
        self.append("mysite/settings.py", 'INSTALLED_APPS += ["tests.neighbors.shop"]\n' + settings)
        self.run("manage.py", "migrate", "--run-syncdb")

    def install_celery(
        self, *apps: str, files: dict[str, str] | None = None, **settings: object
    ) -> None:
        """Create and migrate the project of Celery's guide for Django, with these additions."""
        self.run("-m", "django", "startproject", "mysite", ".")
        self.append("mysite/celery.py", CELERY_APP)
        self.append("mysite/__init__.py", "from .celery import app as celery_app\n")
        self.append("mysite/settings.py", CELERY_SETTINGS.format(database=self.database))
        self.append("mysite/settings.py", f"INSTALLED_APPS += {list(apps)}\n")
        if "EMAIL_BACKEND" in settings:
            self.append("mysite/settings.py", "del MAILERS\n")
        for name, value in settings.items():
            self.append("mysite/settings.py", f"{name} = {value!r}\n")
        for file, text in (files or {}).items():
            self.append(file, text)
        self.run("manage.py", "migrate")

    @contextmanager
    def running(self, *arguments: str) -> Iterator[Worker]:
        """Run Python with these arguments during the block, and print its output."""
        process = self.start(*arguments)
        try:
            yield process
        finally:
            end(process)
            print(process.output)

    def play(self, scenario: str) -> None:
        """Call `run` of a module of scenarios/, or the function in "module:function"."""
        module, _, function = scenario.partition(":")
        call = f"from tests.neighbors.scenarios.{module} import {function or 'run'} as run; run()"
        self.run("manage.py", "shell", "--no-imports", "--command", call)

    def make_migrations(self, *apps: str) -> None:
        """Write the migrations of these apps into the project, and not into the repository."""
        modules = {app: f"mysite.{app}_migrations" for app in apps}
        self.append("mysite/settings.py", f"MIGRATION_MODULES = {modules}\n")
        self.run("manage.py", "makemigrations", *apps)

    def visit(self, scenario: str, *worker_arguments: str) -> str:
        """Play the scenario beside a worker, and return the worker's log."""
        with self.running("manage.py", "runworker", *worker_arguments) as worker:
            worker.wait_ready()
            self.play(scenario)
            worker.terminate()
            assert worker.exit_code() == 0
        return worker.output


@contextmanager
def empty_project(parent: Path) -> Iterator[Project]:
    directory = parent / "project"
    directory.mkdir()
    if not IS_POSTGRESQL:
        yield Project(directory, {"ENGINE": "django_mqlite.sqlite3", "NAME": str(parent / "db")})
        return
    name = postgresql.create_database()
    server = postgresql.database_settings(postgresql.socket_directory())
    try:
        yield Project(directory, {**server, "NAME": name})
    finally:
        postgresql.drop_database(name)


@pytest.fixture
def project(subprocesses, tmp_path):
    with empty_project(tmp_path) as project:
        yield project

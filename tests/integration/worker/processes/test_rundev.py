"""`manage.py rundev` in a project of its own, with real processes and signals."""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import psutil
import pytest
from django.core.management import CommandError, call_command

from django_mqlite.management import development
from django_mqlite.management.commands.rundev import Command
from django_mqlite.worker.processes.project_files import project_files, project_roots
from tests.support.shop import free_port
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

FILES = {
    "manage.py": """
import sys
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
""",
    "config/dev.py": """
import pathlib, sys
sys.path.append(pathlib.Path("apps"))  # a common mistake, which Python ignores
SECRET_KEY = "not a secret"
DEBUG = True
ROOT_URLCONF = "shop.urls"
STATIC_URL = "static/"
INSTALLED_APPS = ["django.contrib.staticfiles", "django_mqlite", "shop"]
DATABASES = {"default": {"ENGINE": "django_mqlite.sqlite3", "NAME": "db.sqlite3"}}
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
MQLITE = {"QUEUES": {"mail": {}, "default": {}}}
""",
    "shop/__init__.py": "",
    "shop/models.py": "VERSION = 'first'",
    "shop/handlers.py": """
import time
from pathlib import Path
from django.template.loader import render_to_string
from django_mqlite import handler
from .models import VERSION

@handler("mail")
@handler("default", timeout=0.1)
def handle(message):
    print("handling with", VERSION, flush=True)
    if message.data == "render":
        print(render_to_string("mail.txt"), flush=True)
    if message.data == "hang" and message.delivery_count == 1:
        time.sleep(600)
    while message.data == "wait" and not Path("go-on").exists():
        time.sleep(0.01)
""",
    "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path
from django_mqlite import enqueue
from .models import VERSION

def view(request, what):
    if what == "debug":
        breakpoint()
    enqueue("default" if what == "hang" else "mail", what)
    return HttpResponse(VERSION)

urlpatterns = [path("<what>", view)]
""",
}
MANAGE = (sys.executable, "manage.py")
SETTINGS = ("--settings=dev", "--pythonpath", "config")


class Project:
    """A project whose settings can only be found with --settings and --pythonpath."""

    def __init__(self, directory):
        self.directory = directory
        self.port = free_port()
        self.popen = None
        self.environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        for name in ("DJANGO_SETTINGS_MODULE", "PYTHONBREAKPOINT"):
            self.environment.pop(name, None)

    def migrate(self):
        command = [*MANAGE, "migrate", "--verbosity=0", *SETTINGS]
        subprocess.run(command, cwd=self.directory, env=self.environment, check=True)

    def start(self, *arguments, stdin=subprocess.DEVNULL):
        with (self.directory / "log").open("wb") as log:
            self.popen = subprocess.Popen(
                [*MANAGE, "rundev", str(self.port), *SETTINGS, *arguments],
                cwd=self.directory,
                env=self.environment,
                stdin=stdin,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    @property
    def output(self):
        return (self.directory / "log").read_text()

    def wait_for(self, text, count=1):
        def has_text():
            has_ended = self.popen.poll() is not None
            assert self.output.count(text) >= count or not has_ended, self.output
            return self.output.count(text) >= count

        wait_until(has_text, f"{text!r} in the output")

    def get(self, path):
        """Return the response, or None if the server is not listening."""
        url = f"http://127.0.0.1:{self.port}/{path}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=PATIENCE) as response:
            return response.read().decode()

    def wait_for_version(self, version, path="now"):
        wait_until(lambda: self.get(path) == version, f"the server to run the {version} version")
        self.wait_for(f"handling with {version}")

    def edit(self, path, text):
        """Write the file until the server notices: its reloader misses edits while it starts."""
        reloads = self.output.count("changed, reloading")
        path.write_text(text)
        wait_until(
            lambda: self.output.count("changed, reloading") > reloads or path.touch(),
            "the server to reload",
        )

    def processes(self):
        """Return the processes that run in the project's directory."""
        processes = psutil.process_iter(["cwd"])
        return [process for process in processes if process.info["cwd"] == str(self.directory)]

    def exit_code(self):
        code = self.popen.wait(PATIENCE)
        assert self.processes() == [], self.output
        return code


@pytest.fixture(scope="module")
def template(subprocesses, tmp_path_factory):
    directory = tmp_path_factory.mktemp("project")
    for name, text in FILES.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    Project(directory).migrate()
    return directory


@pytest.fixture
def project(template, tmp_path):
    project = Project(shutil.copytree(template, tmp_path.resolve() / "project"))
    yield project
    if project.popen is not None:
        with suppress(ProcessLookupError):
            os.killpg(project.popen.pid, signal.SIGKILL)
        project.popen.wait()


def test_ctrl_c_stops_both_after_a_breakpoint_and_the_running_handler(project):
    page = (ROOT / "docs" / "workers.md").read_text(encoding="utf-8")
    (documented,) = re.findall(r"`rundev 8001 ([^`]+)`", page)
    keyboard, terminal = os.openpty()
    project.start("--nostatic", *shlex.split(documented), stdin=terminal)
    project.wait_for_version("first", "wait")
    assert "serves mail:2, default:6" in project.output

    with ThreadPoolExecutor(1) as executor:
        response = executor.submit(project.get, "debug")
        project.wait_for("(Pdb)")
        os.write(keyboard, b"p what.upper()\ncontinue\n")
        assert response.result() == "first"
    assert "'DEBUG'" in project.output

    os.killpg(project.popen.pid, signal.SIGINT)
    project.wait_for("starting no new work")
    (project.directory / "go-on").touch()

    assert project.exit_code() == 0
    assert "stopped after" in project.output
    assert "Traceback" not in project.output
    os.close(keyboard)
    os.close(terminal)


def test_killed_parent_leaves_no_process(project):
    project.start()
    project.wait_for_version("first")

    project.popen.kill()

    wait_until(lambda: not project.processes(), "all processes to end")
    assert "stopped after 1 attempt\n" in project.output


@pytest.mark.exhaustive
def test_second_signal_ends_a_busy_worker(project):
    project.start()
    project.wait_for_version("first", "wait")
    project.popen.terminate()
    project.wait_for("starting no new work")

    wait_until(lambda: project.popen.terminate() or project.popen.poll(), "rundev to exit")

    wait_until(lambda: not project.processes(), "all processes to end")
    assert project.popen.returncode == 128 + signal.SIGTERM


def test_killed_worker_is_replaced(project):
    project.start()
    project.wait_for(" serves ")
    (worker,) = (process for process in project.processes() if "worker" in process.cmdline())

    worker.kill()

    project.wait_for_version("first")


@pytest.mark.exhaustive
@pytest.mark.parametrize(("path", "arguments"), [("hang", ()), ("now", ("--max-messages=1",))])
def test_worker_is_replaced_after_a_timeout_or_a_limit(project, path, arguments):
    project.start("--", *arguments)
    project.wait_for_version("first", path)
    project.wait_for("stopped after")

    project.get("now")

    project.wait_for("handling with", 2)


@pytest.mark.exhaustive
@pytest.mark.parametrize("arguments", ["--burst", "--max-memory=1", "--queues=unknown"])
def test_worker_that_would_exit_again_waits_for_a_change(project, arguments):
    project.start("--", arguments)

    project.wait_for("The worker has stopped")


def test_restarts_slow_down_while_a_worker_keeps_failing(tmp_path, monkeypatch):
    monkeypatch.setattr(development, "time", time := Mock())
    time.monotonic.return_value = 0
    ready, start = tmp_path / "ready", Mock()  # its processes have always exited
    worker = development.RestartingProcess(start, dict, ready)

    def pause_after(code, *, lifetime=0):
        ready.touch()
        start.reset_mock()
        worker.process.returncode = code
        time.monotonic.return_value += lifetime
        for seconds in range(60):
            assert not worker.poll()
            if start.called:
                return seconds
            time.monotonic.return_value += 1
        return None

    assert [pause_after(1) for _ in range(6)] == [1, 2, 4, 8, 10, 10]
    assert [pause_after(1, lifetime=60), pause_after(1), pause_after(0)] == [0, 1, 0]
    assert worker.poll()  # the last one was never ready


def test_port_in_use_ends_the_worker_too(project):
    with socket.create_server(("127.0.0.1", project.port)):
        project.start("--noreload")

        assert project.exit_code() == 1
    assert "That port is already in use" in project.output


@pytest.mark.exhaustive
def test_both_reload_after_a_change_and_after_a_syntax_error(project):
    models = project.directory / "shop" / "models.py"
    project.start()
    project.wait_for_version("first")

    project.edit(models, "VERSION = 'second'")
    project.wait_for(" serves ", 2)
    project.wait_for_version("second")
    project.edit(models, "VERSION = ")
    project.wait_for("The worker has stopped")
    project.edit(models, "VERSION = 'repaired'")
    project.wait_for_version("repaired")

    settings = project.directory / "config" / "dev.py"
    project.edit(settings, "DEBUG = ")
    project.wait_for("The server has stopped")
    project.wait_for("The worker has stopped", 2)
    models.write_text("VERSION = 'last'")
    settings.write_text(FILES["config/dev.py"])
    project.wait_for_version("last")

    project.popen.terminate()
    assert project.exit_code() == 0


def test_worker_starts_after_migrate_and_stops_on_term(project):
    for file in project.directory.glob("db.sqlite3*"):
        file.unlink()
    project.start("--noreload")
    project.wait_for("The worker has stopped")

    project.migrate()
    project.wait_for_version("first")
    project.popen.terminate()

    assert project.exit_code() == 0


def test_worker_renders_an_edited_template_without_a_restart(project):
    template = project.directory / "shop" / "templates" / "mail.txt"
    template.parent.mkdir()
    template.write_text("old template")
    project.start()
    project.wait_for_version("first", "render")
    project.wait_for("old template")

    template.write_text("new template")

    wait_until(lambda: project.get("render") and "new template" in project.output, "the new text")
    assert project.output.count(" serves ") == 1


@pytest.mark.exhaustive
def test_worker_reloads_for_a_module_that_it_has_not_imported(project):
    project.start()
    project.wait_for(" serves ")

    (project.directory / "shop" / "tasks.py").write_text("")

    project.wait_for(" serves ", 2)


@pytest.mark.exhaustive
def test_server_reloads_for_a_task_module_that_it_could_not_import(project):
    tasks = project.directory / "shop" / "tasks.py"
    tasks.write_text("def (")
    project.start()
    project.wait_for_version("first")

    project.edit(tasks, "")


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--queues mail", "[-- runworker options]"),
        ("-- --nostatic", "unrecognized arguments: --nostatic"),
        ("-- --queues mail:0", "Invalid queue 'mail:0'"),
        ("-- --processes 2", "--reload runs one process"),
    ],
)
def test_invalid_option_is_refused_before_a_process_starts(
    monkeypatch, capsys, arguments, expected
):
    monkeypatch.setattr(sys, "argv", ["manage.py", "rundev", *arguments.split()])

    with pytest.raises(SystemExit) as exited:
        Command().run_from_argv(sys.argv)

    assert exited.value.code != 0
    assert expected in capsys.readouterr().err


def test_call_command_is_refused():
    with pytest.raises(CommandError, match="run it from the command line"):
        call_command("rundev")


def test_project_files_are_modules_outside_libraries_and_data(tmp_path, monkeypatch):
    watched = ["manage.py", "shop/__init__.py", "shop/tasks/__init__.py", "shop/tasks/mail.py"]
    for name in (*watched, "media/upload.py", "shop/.#tasks.py", "shop/notes.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    monkeypatch.syspath_prepend(tmp_path)

    files = project_files(project_roots())

    assert {file for file in files if file.startswith(str(tmp_path))} == {
        str(tmp_path / name) for name in watched
    }
    assert not {os.__file__, pytest.__file__} & files.keys()


@pytest.mark.rule("11.6")
def test_site_on_a_copy_runs_without_a_worker_until_clear_copy(project):
    def manage(*arguments):
        command = [*MANAGE, "mqlite", *arguments, *SETTINGS]
        subprocess.run(command, cwd=project.directory, env=project.environment, check=True)

    manage("enqueue", "mail", "1")
    settings = project.directory / "config" / "dev.py"
    settings.write_text(settings.read_text().replace("not a secret", "a developer's key"))
    project.start("--noreload")

    project.wait_for("The site runs without a worker")
    wait_until(lambda: project.get("now") == "first", "the server to start")
    assert "mqlite adopt-copy" in project.output
    manage("clear-copy", "--yes")
    project.wait_for(" serves ")

    assert "does not reload" not in project.output
    assert "handling" not in project.output
    project.wait_for_version("first")


def test_worker_is_not_restarted_on_a_copy_until_it_may_start(db, settings, monkeypatch):
    settings.SETTINGS_MODULE = __name__
    monkeypatch.setattr(development, "refusal", Mock(return_value=None))
    monkeypatch.setattr(development.connections, "close_all", Mock())
    own_settings, start = os.path.realpath(__file__), Mock()  # its processes have always exited
    files = {own_settings: 1, "tasks.py": 1}
    state = partial(development._worker_state, "default", files.copy, files.copy())
    worker = development.RestartingProcess(start, state)

    def starts_after(changes, *, is_copy):
        files.update(changes)
        development.refusal.return_value = is_copy
        start.reset_mock()
        worker.poll()
        return start.called

    assert not starts_after({}, is_copy=True)
    assert not starts_after({"tasks.py": 2}, is_copy=True)
    assert starts_after({}, is_copy=False)
    assert starts_after({own_settings: 2}, is_copy=True)

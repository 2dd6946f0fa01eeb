"""A new project under a real monitoring agent, which can reach nothing but a stub on loopback."""

import os
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from tests.neighbors.conftest import Project, project  # noqa: F401 - a fixture

from .stub import running_stub
from .vendors import Agent

# Not collected without the variable: other environments lack the packages, and some forbid skips.
collect_ignore_glob = [] if os.environ.get("MQLITE_TEST_AGENTS") else ["test_*.py"]

TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}

CELERY = ("-m", "celery", "-A", "mysite", "worker", "-linfo", "-c2", "-Qcelery,default")
POOLS = {
    "threads": ("manage.py", "runworker"),
    "children": ("manage.py", "runworker", "--processes=2", "--max-messages=5"),
    "processes": ("manage.py", "runworker", "--pool=processes", "--max-messages=5"),
    "celery prefork": (*CELERY, "--max-tasks-per-child=5"),
    "celery threads": (*CELERY, "--pool=threads"),
}


@pytest.fixture(autouse=True)
def _only_loopback():
    others = {name for name, facts in psutil.net_if_stats().items() if facts.isup} - {"lo"}
    if others:
        pytest.fail(f"An agent could reach its vendor through {others}: use the session `agents`.")


@dataclass
class Site:
    project: Project
    agent: Agent

    def python(self, *arguments):
        """Return the arguments of Python that run Python again, under the agent."""
        if not self.agent.command:
            return arguments
        program, *options = self.agent.command
        return (str(Path(sys.executable).with_name(program)), *options, sys.executable, *arguments)

    def manage(self, *arguments):
        return self.project.run(*self.python("manage.py", *arguments))

    def play(self, scenario, *, with_agent=True):
        call = f"from tests.agents.scenarios import {scenario}; {scenario}()"
        command = ("manage.py", "shell", "--no-imports", "--command", call)
        self.project.run(*(self.python(*command) if with_agent else command))

    def configure(self, settings):
        self.project.append("mysite/settings.py", settings)

    @contextmanager
    def worker(self, pool):
        """Run a worker during the block; it must then stop on TERM."""
        with self.project.running(*self.python(*POOLS[pool])) as worker:
            yield worker
            worker.terminate()
            assert worker.exit_code() == 0


@pytest.fixture
def site(request, project, tmp_path):  # noqa: F811
    """The project under the agent whose class is the parameter."""
    import trustme  # noqa: PLC0415 - only this session installs it

    authority, kind = trustme.CA(), request.param
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    options = {"TASKS": TASKS, "DEBUG": False, "CELERY_RESULT_BACKEND": "mqlite://"}
    options["TRACE"] = kind.decorator
    project.install_celery("tests.agents.shop", "django_mqlite.workflows", **options)
    project.run("manage.py", "migrate", "--run-syncdb")
    with running_stub(authority.issue_cert("localhost") if kind.uses_tls else None) as stub:
        agent = kind(stub, tmp_path)
        project.append("mysite/settings.py", agent.settings)
        project.variables.update(agent.variables())
        yield Site(project, agent)


def under(*agents):
    return pytest.mark.parametrize("site", agents, indirect=True)

"""A real worker of each pool, with two slots, that runs the functions of project.py."""

from dataclasses import dataclass

import pytest

from tests.celery.workers import project as celery_project
from tests.celery.workers.conftest import app  # noqa: F401 - a fixture
from tests.support import workers
from tests.support.launchers import skip_without_containers

from . import project

ARGUMENTS = {
    "threads": ["--threads=2"],
    "async": ["--threads=2"],
    "pid 1": ["--threads=2"],
    "children": ["--processes=2", "--threads=1"],
    "processes": ["--pool=processes", "--processes=2"],
    "celery prefork": ["--pool=prefork"],
    "celery threads": ["--pool=threads"],
}
WITH_CHILDREN = ["children", "processes", "celery prefork"]


@dataclass
class Pool:
    name: str
    database: workers.WorkerDatabase

    def start(self, *more, starts=None, **options):
        arguments = [*ARGUMENTS[self.name], *more]
        if self.name == "pid 1":
            skip_without_containers()
            options["launcher"] = "container"
        if self.name.startswith("celery"):
            command = ("-A", celery_project.__name__, "worker", "-c2", "-linfo", "-Qcelery,default")
            worker = self.database.run(*command, *arguments, module="celery", **options)
        else:
            worker = self.database.start("--queues=default", "--skip-checks", *arguments, **options)
        return worker.wait_ready(starts or (2 if self.name in WITH_CHILDREN else 1))

    def call(self, function, *arguments):
        """Enqueue a call of the function, as the pool's own kind of task."""
        tasks = {"celery": project.call_in_celery.delay, "async": project.call_async.enqueue}
        tasks.get(self.name.split()[0], project.call.enqueue)(function.__name__, *arguments)


@pytest.fixture
def pool(request, app, database, monkeypatch):  # noqa: F811
    monkeypatch.setattr(workers, "SETTINGS", "tests.pools.settings")
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    database.queue("default", backoff_base=0)
    return Pool(request.param, database)


def pools(*names, rarely=()):
    """Run a test in these pools, and in the exhaustive tier also in the `rarely` used ones."""
    marks = {name: [pytest.mark.exhaustive] for name in rarely}
    marks["pid 1"] = [pytest.mark.sqlite_only("a user namespace cannot open the server's socket")]
    cases = [pytest.param(name, marks=marks.get(name, ())) for name in (*names, *rarely)]
    return pytest.mark.parametrize("pool", cases, indirect=True)

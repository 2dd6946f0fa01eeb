"""Databases that earlier releases wrote, at the alias `worker`."""

import pytest
from django.core.management import call_command

from django_mqlite.models import Message
from django_mqlite.types import UNFINISHED
from tests.releases.releases import FORMAT_1, PREVIOUS, RELEASES, check_out, manage, restored
from tests.support.source import ROOT
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, WorkerRouter


@pytest.fixture
def routed(settings, django_db_blocker):
    """Route every model to the restored database."""
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    with django_db_blocker.unblock():
        yield


@pytest.fixture(params=RELEASES)
def release(request) -> str:
    return request.param


@pytest.fixture
def stored(release, routed, tmp_path):
    """The database of each release, before `migrate`."""
    with restored(release, tmp_path) as database:
        yield database


@pytest.fixture
def format_1(routed, tmp_path):
    with restored(FORMAT_1, tmp_path) as database:
        yield database


@pytest.fixture
def migrate():
    def migrate(**options):
        call_command("migrate", "django_mqlite", database=ALIAS, **{"verbosity": 0, **options})

    return migrate


@pytest.fixture
def upgraded(stored, migrate, clock):
    """Each release's database after `migrate`, at the time at which it was written."""
    migrate()
    return stored


@pytest.fixture(
    params=[
        ("new",),
        pytest.param(("old",), marks=pytest.mark.exhaustive),
        pytest.param(("old", "new"), marks=pytest.mark.exhaustive),
    ],
    ids=" and ".join,
)
def codes(request, subprocesses, stored, tmp_path):
    """Migrate, and return the package's directory for each worker: this release or the previous."""
    assert manage(stored, "migrate").ended_well()
    return [ROOT if name == "new" else check_out(PREVIOUS, tmp_path) for name in request.param]


@pytest.fixture
def finish(stored, codes):
    """A function that drains queues with old, new or mixed workers, and returns their output."""

    def finish(*queues):
        unfinished = Message.objects.filter(queue__in=queues, state__in=UNFINISHED)
        failed = Message.objects.filter(queue__in=queues, state="dead_lettered")
        failed_before = set(failed.values_list("pk"))
        command = ("runworker", f"--queues={','.join(queues)}")
        workers = [manage(stored, *command, code=code) for code in codes]
        wait_until(lambda: not unfinished.exists(), f"the queues {queues} to be empty")
        for worker in workers:
            worker.wait_ready().stop()
        assert set(failed.values_list("pk")) == failed_before
        return "".join(worker.output for worker in workers)

    return finish

"""After a restart of the server, no task fails on a connection that waited in Django's pool."""

import pytest

from tests.disturbances.site import PROJECT
from tests.support import postgresql
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.postgresql_only("only PostgreSQL has a pool"), pytest.mark.exhaustive]

CELERY = ("-A", f"{PROJECT}.celery_app", "worker", "-linfo")
WORKERS = {
    "celery prefork": ("celery", *CELERY, "-c2"),
    "celery threads": ("celery", *CELERY, "-c2", "--pool=threads"),
    "threads": ("django", "runworker", "--threads=2"),
    "children": ("django", "runworker", "--processes=2", "--threads=1"),
    "processes": ("django", "runworker", "--pool=processes", "--processes=2"),
}


@pytest.mark.rule("25.2")
@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("stop_mode", ["fast", "immediate"])
def test_tasks_after_a_restart_succeed(site, worker, stop_mode):
    module, *command = WORKERS[worker]
    site.call("configure_queues")
    site.start_program(module, *command, MQLITE_TEST_POOL="1").wait_ready()
    for number in range(2):
        site.enqueue("celery", f"before {number}", "query_and_wait", "finish")
    site.wait_for("wait", "finish", 2)  # each process has opened its pool
    site.ledger.open("finish")
    wait_until(lambda: site.database.left() == 0, "the first tasks to be settled")

    site.database.rows("CHECKPOINT")  # the tests' server would lose its last commits in a crash
    site.database.close()
    site.server.stop(stop_mode)
    site.server.start(*postgresql.OPTIONS, *postgresql.UNSAFE)
    for number in range(12):
        site.enqueue("celery", f"after {number}", "query_and_wait", "finish")
    site.wait_for("start", "after", 12)
    wait_until(lambda: site.database.left() == 0, "every message to be settled")

    assert len(site.database.dead_letters()) == 0
    assert len(site.ledger.entries("end", "after")) == 12

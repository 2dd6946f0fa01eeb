"""A transaction that outlasts the shutdown timeout harms no other work of its worker."""

import pytest

from tests.support.subsets import cross_product
from tests.support.waiting import HOUR

POOLS = {
    "threads": ["--threads=8"],
    "children": ["--processes=2", "--threads=3"],
    "processes": ["--pool=processes", "--processes=6"],
}
FINISHED = ("task", "celery", "step")


@pytest.mark.rule("10.7")
@cross_product(pool=list(POOLS), kind=["atomic task", "task", "atomic step", "async handler"])
def test_work_that_finishes_beside_a_long_transaction_runs_once(site, pool, kind):
    site.busy_timeout = HOUR
    for name in FINISHED:
        site.enqueue(name, name, "wait", "finish")
    site.enqueue("task", "interrupted", "wait", "later", max_attempts=2)
    worker = site.start("--shutdown-timeout=1", *POOLS[pool])
    site.wait_for("wait", "", 4)
    site.enqueue(kind, "import", "write_and_wait", "later", max_attempts=2)
    site.wait_for("wait", "later", 2)
    site.ledger.open("finish")
    site.wait_for("end", "", 4)  # with "step, run"

    worker.terminate()

    assert worker.exit_code() == 0
    assert site.database.rows("SELECT name FROM project_row") == []
    site.ledger.open("later")
    site.start()
    site.database.wait_empty()
    starts = site.ledger.counts("start")
    assert [starts[name] for name in (*FINISHED, "interrupted", "import")] == [1, 1, 1, 2, 2]
    assert site.database.rows("SELECT name FROM project_row") == [("import",)] * 10
    assert site.database.dead_letters() == []


@pytest.mark.rule("10.7")
@cross_product(ending=["commit", "query", "log"])
def test_task_does_not_continue_after_its_transaction_is_rolled_back(site, ending):
    site.enqueue("task", "import", "write_until_rollback", ending, max_attempts=2)
    worker = site.start("--shutdown-timeout=0")
    site.wait_for("wait", "rollback")

    worker.terminate()

    assert worker.exit_code() == 0
    events = [entry.event for entry in site.ledger.entries(prefix="import")]
    assert events == ["start", "resume", "raise"]
    assert site.database.rows("SELECT name FROM project_row") == []
    assert site.database.rows("SELECT state, delivery_count FROM mqlite_messages") == [
        ("active", 0)
    ]


@pytest.mark.rule("10.7")
@pytest.mark.postgresql_only(reason="SQLite has no locks on groups")
def test_task_whose_group_is_locked_by_a_long_transaction_is_completed(site):
    site.enqueue("task", "quick", "wait", "finish", queue="groups", group_id="a")
    site.enqueue("atomic task", "import", "enqueue_and_wait", "locking", "later")
    worker = site.start("--shutdown-timeout=0")
    site.wait_for("wait", "finish")
    site.ledger.open("locking")
    site.wait_for("wait", "later")
    site.ledger.open("finish")
    site.wait_for("end", "quick")

    worker.terminate()

    assert worker.exit_code() == 0
    assert site.database.rows("SELECT state FROM mqlite_messages ORDER BY id") == [
        ("completed",),
        ("active",),
    ]


@pytest.mark.rule("10.7")
@pytest.mark.sqlite_only("has one writer")
def test_transaction_that_waits_inside_sqlite_does_not_delay_the_rollback(site):
    site.enqueue("task", "waiting", "write_after", "second", "never", max_attempts=2)
    site.enqueue("task", "holding", "write_after", "first", "never", max_attempts=2)
    worker = site.start("--shutdown-timeout=1", MQLITE_TEST_DEFAULT_ENGINE="1")
    site.wait_for("start", "", 2)
    site.ledger.open("first")
    site.wait_for("wait", "never")
    site.ledger.open("second")
    site.wait_for("begin", "waiting")

    worker.terminate()

    assert worker.exit_code() == 0
    assert site.database.rows("SELECT state FROM mqlite_messages") == [("active",)] * 2
    assert site.database.rows("SELECT name FROM project_row") == []


@pytest.mark.exhaustive
def test_worker_exits_although_a_late_task_holds_the_lock_of_its_log(site):
    site.enqueue("task", "import", "log_in_transaction")
    worker = site.start("--shutdown-timeout=0")
    site.wait_for("wait", "rollback")

    worker.terminate()

    assert worker.exit_code() == 0
    assert site.database.rows("SELECT name FROM project_row") == []

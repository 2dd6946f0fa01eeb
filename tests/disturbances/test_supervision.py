"""The supervisor times only a task's own code, and outlives the tasks that kill its children."""

import time

import psutil
import pytest

from tests.disturbances.disturbances import GRACE
from tests.support.waiting import HOUR, PATIENCE, wait_until

pytestmark = pytest.mark.exhaustive


@pytest.fixture(params=["--threads=1", "--pool=processes"], ids=["children", "processes"])
def supervised(request):
    return "--processes=2", request.param


@pytest.mark.rule("10.9")
def test_wait_to_settle_does_not_count_toward_the_timeout(site, supervised):
    site.enqueue("task", "quick", "wait", "finish", queue="groups", group_id="a", timeout=3)
    worker = site.start(*supervised)
    (start,) = site.wait_for("start", "quick")

    with site.database.transaction():  # locks the group, or on SQLite the database
        site.database.enqueue("groups", ["next", "nothing"], group_id="a")
        site.ledger.open("finish")
        time.sleep(3 + GRACE + 4)
    site.database.wait_empty()

    assert site.database.dead_letters() == []
    assert site.ledger.counts("start") == {"quick": 1, "next": 1}
    assert start.pid in {child.pid for child in psutil.Process(worker.pid).children(recursive=True)}


@pytest.mark.rule("10.9")
def test_crashing_messages_do_not_stop_the_supervisor(site, supervised):
    site.database.queue("default", backoff_base=0)
    healthy = [f"healthy {number}" for number in range(20)]
    for number in range(2):
        site.enqueue("handler", f"poison {number}", "crash")
    for name in healthy:
        site.enqueue("task", name)

    worker = site.start(*supervised)
    site.database.wait_empty(seconds=2 * PATIENCE)

    assert site.ledger.counts("start", "poison") == {"poison 0": 10, "poison 1": 10}
    assert site.ledger.counts("end") == dict.fromkeys(healthy, 1)
    assert worker.popen.poll() is None


def test_repeated_crash_gets_the_backoff_of_the_queue(site, supervised):
    site.database.queue("default", backoff_base=HOUR, max_attempts=3)
    message = site.database.enqueue("default", ["poison", "crash"])

    site.start(*supervised)
    wait_until(lambda: site.database.state(message) not in ("active", "locked"), "the crashes")

    assert site.ledger.counts("start") == {"poison": 2}
    assert site.database.row(message)["visible_at"].timestamp() > time.time() + HOUR / 4


def test_redriven_task_gets_the_timeout_of_the_new_code(site, supervised):
    site.enqueue("timed task", "slow", "sleep", GRACE + 4)
    old_worker = site.start(*supervised)
    wait_until(site.database.dead_letters, "the timeout")
    old_worker.terminate()
    old_worker.exit_code()

    site.call("redrive")
    site.start(*supervised, MQLITE_TEST_TASK_TIMEOUT=str(HOUR))
    site.database.wait_empty()

    assert site.database.dead_letters() == []
    assert site.ledger.counts("start") == {"slow": 2}


@pytest.mark.parametrize(
    "reason", [[], ["--burst"], ["--max-messages=1"]], ids=["TERM", "burst", "recycled"]
)
def test_clean_exit_of_a_child_runs_atexit_and_flushes_logs(site, supervised, reason):
    site.enqueue("task", "tidy", "leave_work_for_exit")
    worker = site.start(*supervised, *reason)
    (end,) = site.wait_for("end", "tidy")

    if not reason:
        worker.terminate()
    wait_until(lambda: not psutil.pid_exists(end.pid), "the child to exit")

    assert site.ledger.counts("atexit") == {"tidy": 1}
    assert (site.ledger.directory / "buffered").read_text() == "tidy\n"

"""The disturbances. Each starts a scenario and disturbs it.

They sleep where the passing of time is the disturbance. A slower machine only makes it longer.
"""

import re
import signal
import time
from contextlib import closing, contextmanager

import psutil

from django_mqlite import timing
from tests.disturbances.scenario import KINDS
from tests.support import postgresql
from tests.support.proxy import Proxy
from tests.support.workers import IS_POSTGRESQL

GRACE = 5
"""Seconds until a worker gives up on code that has timed out or was cancelled."""


def undisturbed(scenario):
    scenario.start()
    time.sleep(scenario.site.lease + 1)


# The database is slow or away.


def stall(scenario, cause, *arguments, work_ends, seconds=None):
    """Prevent all writes for longer than a lease; with `seconds`, under the default settings."""
    site = scenario.site
    if seconds:
        site.lease, site.busy_timeout = 30, 5
    scenario.start(cuts_connections=True)
    with cause(scenario, *arguments):
        if work_ends == "during":
            scenario.ledger.open("finish")
        time.sleep(seconds or site.lease + site.busy_timeout + 1)
    if work_ends == "after":
        oldest = "SELECT coalesce(min(locked_until), 0) FROM mqlite_messages WHERE state = 'locked'"
        scenario.wait_until(lambda: site.database.scalar(oldest) > timing.now_ms(), "the renewals")
        time.sleep(site.lease)


def outside_lock(scenario):
    return scenario.database.locked()


@contextmanager
def lock_of(scenario, kind):
    """Let healthy work of this kind hold the write lock in the first worker."""
    scenario.writers.append("lock holder")
    scenario.enqueue(kind, "lock holder", "write_and_wait", "unlock", queue="neighbor")
    scenario.wait_for("wait", "unlock")
    yield
    scenario.ledger.open("unlock")


@contextmanager
def outage(scenario):
    scenario.database.close()
    scenario.site.server.stop("fast")
    try:
        yield
    finally:
        scenario.site.server.start(*postgresql.OPTIONS, *postgresql.UNSAFE)


def restarts_under_load(scenario):
    """Restart the server at arbitrary moments of quick tasks that make no queries of their own."""
    scenario.site.lease = 10
    scenario.start(cuts_connections=True)
    pause = "UPDATE mqlite_queues SET paused = {} WHERE name = 'default'"
    scenario.database.rows(pause.format("true"))
    for number in range(60):
        for kind in ("task", "progress", "step", "batch", "chain", "chord"):
            scenario.enqueue(kind, f"quick {kind} {number}", "sleep", 0.02)
    scenario.database.rows(pause.format("false"))
    for ended in range(50, 700, 50):
        scenario.wait_for("end", "quick", ended)
        with outage(scenario):
            time.sleep(0.3)


def dropped_connections(scenario):
    scenario.start(cuts_connections=True)
    for pause in (scenario.site.lease + 1, 0):
        assert scenario.database.rows(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND pid <> pg_backend_pid()"
        )
        time.sleep(pause)


def idle_session_timeout(scenario):
    # The test's own session has begun by then, and keeps its setting.
    scenario.database.rows(f"ALTER DATABASE {scenario.database.name} SET idle_session_timeout='2s'")
    scenario.start()
    time.sleep(scenario.site.lease + 1)


def add_trigger(scenario, event, condition, statement):
    """Run the statement after matching writes, whichever SQL the package uses for them."""
    scenario.database.rows(f"""
        CREATE FUNCTION disturb() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {statement}; RETURN NULL; END $$;
        CREATE TRIGGER disturb AFTER {event} FOR EACH ROW WHEN ({condition})
            EXECUTE FUNCTION disturb()
    """)


class ReplyLosingProxy(Proxy):
    """Close a connection instead of confirming a transaction that has raised a new notice."""

    NOTICE = re.compile(rb"lose the reply <[\w ]+>")
    TRANSACTION_ENDED = b"Z\0\0\0\x05I"

    def __init__(self):
        self.notices, self.lost_replies, self._marked = set(), 0, set()
        super().__init__()

    def _inspect(self, client, data):
        if notices := set(self.NOTICE.findall(data)) - self.notices:
            self.notices |= notices
            self._marked.add(client)
        if client in self._marked and self.TRANSACTION_ENDED in data:
            self.lost_replies += 1
            self.cut(client)


MESSAGES = "UPDATE ON mqlite_messages"
STEPS = "INSERT ON mqlite_steps"
WRITES = {
    "claim": (MESSAGES, "OLD.state <> 'locked' AND NEW.state = 'locked'", "NEW.id"),
    "settle": (MESSAGES, "OLD.state = 'locked' AND NEW.state <> 'locked'", "NEW.id"),
    "step": (STEPS, "NEW.name IN ('first', 'next')", "NEW.run || NEW.name"),
}
"""The event and the condition of a trigger, and the key of the row."""


def lost_replies(scenario, write):
    """Lose the reply to this write once for each row, after the write has committed."""
    site, (event, condition, key) = scenario.site, WRITES[write]
    site.lease = 10  # the database stays available, so a lease must cover the reconnects' backoff
    proxy = site.stack.enter_context(closing(ReplyLosingProxy()))
    site.worker_environment["MQLITE_TEST_PROXY_PORT"] = str(proxy.port)
    add_trigger(scenario, event, condition, f"RAISE NOTICE 'lose the reply <%>', {key}")
    scenario.start()
    scenario.finish()
    assert proxy.lost_replies
    assert len(proxy.notices) >= (3 if write == "step" else len(KINDS))


# A neighbor is stuck, cancelled or frozen.


def stuck_neighbor(scenario, kind, **time_limit):
    """Block a task of the first worker until its time limit, or without one, cancel it."""
    scenario.dead_letters = 2 if kind == "batch" else 1  # with the callback
    scenario.worker_may_exit = scenario.pool == "threads"
    scenario.start()
    result_id = scenario.site.enqueue(kind, "neighbor", "recv", queue="neighbor", **time_limit)
    scenario.wait_for("start", "neighbor")
    scenario.site.start("--queues=neighbor")  # for celery.report, if the first worker exits
    if not time_limit:
        scenario.site.call("cancel", kind, result_id)
    time.sleep(GRACE + scenario.site.lease + 2)


@contextmanager
def frozen_worker(scenario, freeze):
    """Freeze a third worker in the job "neighbor"; expect a fourth to finish its queue."""
    worker = scenario.site.start("--queues=frozen")
    scenario.wait_for("wait", "neighbor")
    freeze(worker)
    scenario.site.start("--queues=frozen")
    scenario.ledger.open("neighbor")
    yield
    left = "SELECT count(*) FROM mqlite_messages WHERE queue = 'frozen' AND state <> 'completed'"
    scenario.wait_until(lambda: not scenario.database.scalar(left), "the frozen worker's message")
    worker.signal(signal.SIGCONT)
    worker.terminate()
    worker.exit_code()  # by now, it has tried to write under its lost lease


def suspend(worker):
    psutil.Process(worker.pid).suspend()


SMALL_POOLS = {
    "threads": [],
    "children": ["--processes=2", "--threads=2"],
    "processes": ["--pool=processes", "--processes=2"],
}


def start_third_worker(scenario):
    """Return a worker with the scenario's kind of pool, and its process that runs "neighbor"."""
    scenario.start()
    scenario.neighbor_starts = {2}
    enqueue_run(scenario)
    worker = scenario.site.start("--queues=frozen", *SMALL_POOLS[scenario.pool])
    scenario.wait_for("wait", "neighbor")
    return worker, scenario.ledger.entries("start", "neighbor")[0].pid


def take_over(scenario):
    """Let a fourth worker start the job "neighbor" again, and finish its run."""
    scenario.site.start("--queues=frozen")
    scenario.wait_for("start", "neighbor", 2)
    scenario.ledger.open("neighbor")
    scenario.wait_for("end", "child")


def killed_main_process(scenario):
    worker, pid = start_third_worker(scenario)
    worker.kill()
    take_over(scenario)
    assert pid not in {entry.pid for entry in scenario.ledger.entries("end", "neighbor")}


def frozen_main_process(scenario):
    """Its children go on, but their writes are fenced, so the run has only one child."""
    worker, _ = start_third_worker(scenario)
    (suspend if IS_POSTGRESQL else scenario.database.freeze)(worker)
    take_over(scenario)
    worker.signal(signal.SIGCONT)
    worker.terminate()
    assert worker.exit_code() == 0


def enqueue_run(scenario):
    scenario.healthy.append("child")
    scenario.site.enqueue("parent", "neighbor", "wait", "neighbor", queue="frozen")


def start_with_pause(scenario, event, condition):
    """Start the scenario; return a function that freezes a worker inside a matching write."""
    add_trigger(scenario, event, condition, "PERFORM pg_advisory_xact_lock_shared(7, 7)")
    scenario.start()
    scenario.neighbor_starts = {1, 2}  # a write of one statement commits without its worker
    waiters = "SELECT 1 FROM pg_locks WHERE (classid, objid) = (7, 7) AND NOT granted"

    def freeze(worker):
        with scenario.database.other_program() as other:
            other.execute("SELECT pg_advisory_lock(7, 7)")
            scenario.ledger.open("neighbor")
            scenario.wait_until(lambda: scenario.database.rows(waiters), "the write to begin")
            suspend(worker)

    return freeze


def frozen_in_workflow(scenario, step):
    freeze = start_with_pause(scenario, STEPS, f"NEW.name = '{step}'")
    enqueue_run(scenario)
    with frozen_worker(scenario, freeze):
        scenario.wait_for("end", "child")


def frozen_in_chord(scenario):
    """Freeze a worker that has locked a chord, whose other members occupy every free thread."""
    freeze = start_with_pause(scenario, "UPDATE ON mqlite_celery", "NEW.kind = 'chord'")
    members = [[f"member {number}", "wait", "members"] for number in range(12)]
    scenario.healthy += ["body", *(member[0] for member in members)]
    jobs = ["neighbor", "wait", "neighbor"], members, ["body", "nothing"]
    scenario.celery_ids.append(scenario.site.call("enqueue_frozen_chord", *jobs))
    with frozen_worker(scenario, freeze):
        scenario.ledger.open("members")
        for number in range(20):
            scenario.enqueue("celery", f"unrelated {number}")
        scenario.wait_for("end", "unrelated", 20)
        scenario.wait_for("end", "body")

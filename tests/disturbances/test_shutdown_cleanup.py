"""Code that outlasts the shutdown timeout is interrupted, and can clean up under its lease."""

import time

import pytest

from tests.support.subsets import cross_product
from tests.support.waiting import HOUR

pytestmark = pytest.mark.rule("10.7")

POOLS = ["threads", "children", "processes"]
IN_CI_ONLY_THREADS = [
    "threads",
    *(pytest.param(p, marks=pytest.mark.exhaustive) for p in POOLS[1:]),
]


class Shutdown:
    """Jobs of project/cleanups.py, and a worker that is stopped while they all run."""

    def __init__(self, site):
        self.site, self.names = site, []
        site.busy_timeout = site.lease = HOUR
        assert site.start_program("django", "createcachetable").exit_code() == 0

    def add(self, kind, work, ending="reraise", **options):
        self.names.append(name := f"{kind}, {work}, {ending}")
        if kind in ("context", "coroutine"):
            self.site.call("enqueue_guarded", name, work, ending)
        else:
            limit = {} if kind == "celery" else {"max_attempts": 2}
            self.site.enqueue(kind, name, "guarded", work, ending, **limit, **options)
        return name

    def start(self, pool):
        slots = max(2, len(self.names))
        arguments = {
            "threads": [f"--threads={slots}"],
            "children": ["--processes=2", f"--threads={slots}"],
            "processes": ["--pool=processes", f"--processes={slots}"],
        }
        self.worker = self.site.start("--shutdown-timeout=0.2", *arguments[pool])
        self.site.wait_for("wait", "", len(self.names))

    def stop(self):
        self.worker.terminate()
        assert self.worker.exit_code() == 0
        assert "killing worker process" not in self.worker.output
        messages = "SELECT state, delivery_count, interruptions FROM mqlite_messages"
        assert self.site.database.rows(messages) == [("active", 0, 1)] * len(self.names)
        assert self.site.ledger.entries("commit") == []

    @property
    def rows(self):
        return sorted(name for (name,) in self.site.database.rows("SELECT name FROM project_row"))

    @property
    def locks(self):
        keys = self.site.database.rows("SELECT cache_key FROM cache")
        return sorted(key.removeprefix(":1:") for (key,) in keys)


@pytest.fixture
def shutdown(site):
    return Shutdown(site)


@cross_product(pool=POOLS, ending=["reraise", "return", "raise"])
def test_every_kind_of_work_cleans_up_and_loses_no_attempt(shutdown, site, pool, ending):
    for kind in ("task", "coroutine", "handler", "celery", "compensating step"):
        shutdown.add(kind, "loop", ending)
    shutdown.start(pool)

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == (sorted(shutdown.names), [])
    assert not any(name.endswith("undo") for name in site.ledger.counts("start"))
    assert site.database.rows("SELECT name FROM mqlite_steps WHERE kind = 'step'") == []
    errors = shutdown.worker.output.count("raised an error after the shutdown had interrupted")
    assert errors == (5 if ending == "raise" else 0)


@pytest.mark.parametrize("pool", POOLS)
def test_cleanup_follows_a_query_or_a_subprocess(shutdown, pool):
    for work in ("query", "query in iterator", "program", "pipe", "thread"):
        shutdown.add("task", work)
    shutdown.add("coroutine", "program")
    shutdown.add("timed task", "query", timeout=HOUR)
    shutdown.start(pool)

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == (sorted(shutdown.names), [])


@pytest.mark.parametrize(
    "work",
    [
        "complete anyway",
        pytest.param("endless rows", marks=pytest.mark.sqlite_only("reading ahead")),
    ],
)
def test_cleanup_neither_completes_the_message_nor_reads_a_loop_to_its_end(shutdown, work):
    name = shutdown.add("handler", work)
    shutdown.start("threads")

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == ([name], [])


@pytest.mark.parametrize("pool", IN_CI_ONLY_THREADS)
def test_task_that_stops_by_itself_is_not_interrupted_and_not_successful(shutdown, site, pool):
    name = shutdown.add("context", "orderly")
    shutdown.start(pool)

    shutdown.stop()

    assert (site.ledger.counts("saw should_stop"), shutdown.rows) == ({name: 1}, [name])


@pytest.mark.parametrize(
    ("pool", "kind", "work"),
    [
        ("threads", "task", "loop"),
        ("threads", "task", "query"),
        ("threads", "task", "caught"),
        ("threads", "context", "orderly"),
        ("threads", "coroutine", "query"),
        ("children", "celery", "caught"),
        ("processes", "task", "query"),
        ("processes", "task", "recv"),
    ],
)
def test_interrupted_transaction_is_rolled_back_and_the_cleanup_commits(shutdown, pool, kind, work):
    name = shutdown.add(kind, f"{work} in atomic")
    shutdown.start(pool)

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == ([name], [])


@pytest.mark.parametrize("kind", ["atomic task", "atomic step"])
def test_atomic_work_that_catches_the_interruption_commits_nothing(shutdown, kind):
    shutdown.add(kind, "loop", "return")
    shutdown.start("threads")

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == ([], [])


@pytest.mark.parametrize("kind", ["task", "coroutine"])
def test_code_that_was_blocked_in_a_transaction_cleans_up_afterwards(shutdown, kind):
    name = shutdown.add(kind, "until_rollback in atomic")
    shutdown.start("threads")

    shutdown.stop()

    assert (shutdown.rows, shutdown.locks) == ([name], [])


@pytest.mark.parametrize("pool", ["threads", "children"])
def test_blocked_thread_delays_neither_other_cleanups_nor_the_exit(shutdown, site, pool):
    other = shutdown.add("task", "loop")
    shutdown.start(pool)
    blocked = shutdown.add("task", "recv in atomic")
    site.wait_for("wait", blocked)
    started = time.monotonic()

    shutdown.stop()

    assert 2.2 <= time.monotonic() - started < 5.2
    assert (shutdown.rows, shutdown.locks) == ([other], [blocked])


@pytest.mark.parametrize("pool", IN_CI_ONLY_THREADS)
def test_cleanup_that_hangs_in_a_transaction_does_not_delay_the_exit(shutdown, pool):
    name = shutdown.add("task", "loop", "hang")
    shutdown.start(pool)
    started = time.monotonic()

    shutdown.stop()

    assert 2.2 <= time.monotonic() - started < 5.2
    assert shutdown.rows == [name]

"""Workers call the stub of a metered API and are killed in the middle of their requests.

The stub counts requests and tokens by its own clock. The only allowance is the jitter of the
starts: a period begins when its first request was claimed, and not when that request arrived.
"""

import json
import random
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import pytest

from django_mqlite.models import Queue
from tests.concurrency.test_limits import MACHINES
from tests.crash.test_worker_keys import wait_and_recall
from tests.support.files import running
from tests.support.subsets import short_and_long
from tests.support.waiting import PATIENCE
from tests.support.workers import ALIAS, database_in

# The processes run once, whatever the number of xdist workers.
pytestmark = [pytest.mark.new_interpreter, pytest.mark.xdist_group("metered")]

KILLS = short_and_long(2, 12, "MQLITE_TEST_CRASH_ROUNDS")
WORKERS = 2


class Quota(NamedTuple):
    option: str
    count: int
    period_ms: int
    key: str | None = None

    @property
    def rate(self):
        return self.count, self.period_ms / 1_000


QUOTAS = {
    "requests per second": Quota("rate", 12, 1_000),
    "requests in three seconds": Quota("rate", 28, 3_000),
    "tokens": Quota("cost_rate", 120, 2_000),
    "requests of a key": Quota("rate", 3, 2_000, "small"),
    "tokens of a key": Quota("cost_rate", 12, 2_000, "frugal"),
}

BATCH = [("small", 1)] * 7 + [("frugal", 4)] * 7 + [("busy", 1), ("unpaid", 1)] * 3
BATCH += [("large", 1)] * 36 + [("large", 30)] * 9
"""The key and the tokens of each call. Each quota is the tightest one for some of them."""


class Request(NamedTuple):
    id: int
    key: str
    tokens: int
    pid: int
    claimed_at: int
    arrived_at: int


def now_ms():
    return time.time_ns() // 10**6


class Api(ThreadingHTTPServer):
    """Records each request, refuses those of `busy_key`, and lets one hang for each `to_hang`."""

    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Endpoint)
        self.requests, self.answered, self.hanging = [], set(), []
        self.busy_key = "busy"
        self.to_hang = threading.Semaphore(0)


class Endpoint(BaseHTTPRequestHandler):
    timeout = PATIENCE

    def do_POST(self):
        api = self.server
        with suppress(OSError, json.JSONDecodeError):  # its worker was killed
            facts = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))))
            api.requests.append(request := Request(*facts, arrived_at=now_ms()))
            if api.to_hang.acquire(blocking=False):
                api.hanging.append(request)
                self.rfile.read()
                return
            is_busy = request.key == api.busy_key
            api.answered.update(() if is_busy else [request.id])
            self.send_response_only(HTTPStatus.TOO_MANY_REQUESTS if is_busy else HTTPStatus.OK)
            self.end_headers()


@contextmanager
def serving():
    with Api() as api:
        threading.Thread(target=api.serve_forever).start()
        try:
            yield api
        finally:
            api.shutdown()


def most_used(requests, quota):
    """Return the most requests or tokens that one period has had."""
    counted = [request for request in requests if quota.key in (None, request.key)]
    return max(
        (
            sum(
                other.tokens if quota.option == "cost_rate" else 1
                for other in counted
                if first.claimed_at <= other.claimed_at
                and other.arrived_at < first.claimed_at + quota.period_ms
            )
            for first in counted
        ),
        default=0,
    )


def create_queue(database):
    rates = [quota.rate for quota in QUOTAS.values() if quota.option == "rate" and not quota.key]
    options = {"lock_duration": 1, "max_attempts": 1_000, "backoff_base": 0}
    queue = database.queue("api", rate=rates, cost_rate=QUOTAS["tokens"].rate, **options)
    for quota in QUOTAS.values():
        if quota.key:
            queues = Queue.objects.db_manager(ALIAS)
            queues.configure_key("api", quota.key, **{quota.option: quota.rate})
    return queue


def store_batch(database):
    with database.transaction():
        return {database.enqueue("api", n, limit_key=key, cost=n).pk for key, n in BATCH}


def pause_of(queue, key):
    """Return a time span in which the key is certainly paused, or None."""
    ends = [pause.until for pause in queue.pauses() if pause.key == key]
    return range(now_ms() + 1, max(ends)) if ends else None


class Run(NamedTuple):
    api: Api
    stored: set[int]
    pauses: dict[str, range]


@pytest.fixture(scope="module", params=KILLS)
def run(request, tmp_path_factory, migrated, django_db_blocker):
    """Kill workers, and add calls until the workers have used three quarters of each quota."""
    directory, chance = tmp_path_factory.mktemp("metered"), random.Random(request.param)
    with database_in(directory, migrated, django_db_blocker) as database, ExitStack() as stack:
        api, queue = stack.enter_context(serving()), create_queue(database)
        wait, workers = partial(wait_and_recall, database), {}

        def start():
            arguments = ("tests.crash.metered", database.name, api.server_port, "api")
            worker = stack.enter_context(running(*arguments, machine=chance.choice(MACHINES)))
            workers[worker.pid] = worker

        def keep_busy_until(condition, what):
            def check():
                if not (result := condition()) and database.left() == 0:
                    stored.update(store_batch(database))
                return result

            return wait(check, what)

        def has_used_the_quotas():
            requests = list(api.requests)
            return all(most_used(requests, q) >= q.count * 3 / 4 for q in QUOTAS.values())

        for _ in range(WORKERS):
            start()
        wait(lambda: database.registered() >= WORKERS, "the workers to start")
        queue.pause(key="unpaid", until=4)
        pauses = {"unpaid": pause_of(queue, "unpaid")}
        stored = store_batch(database)
        pauses["busy"] = wait(lambda: pause_of(queue, "busy"), "a task to pause its key")
        api.busy_key = None
        for _ in range(request.param):
            api.to_hang.release()
            keep_busy_until(lambda: len(api.hanging) > 0, "a call to hang")
            victim = workers[api.hanging.pop().pid]
            victim.kill()
            victim.wait()
            start()
        keep_busy_until(has_used_the_quotas, "the quotas to be used")
        wait(lambda: database.left() == 0, "every message to be finished")
        assert database.is_sound()
        assert database.dead_letters() == []
        return Run(api, stored, pauses)


@pytest.mark.rule("17.11")
@pytest.mark.rule("17.12")
@pytest.mark.rule("27.13")
@pytest.mark.parametrize("quota", QUOTAS.values(), ids=QUOTAS)
def test_api_never_sees_more_than_a_quota(run, quota):
    assert most_used(run.api.requests, quota) <= quota.count


@pytest.mark.rule("17.13")
@pytest.mark.rule("17.14")
@pytest.mark.parametrize("key", ["unpaid", "busy"])
def test_api_sees_no_call_of_a_paused_key(run, key):
    times = [request.claimed_at for request in run.api.requests if request.key == key]

    assert times
    assert [at for at in times if at in (run.pauses[key] or ())] == []


@pytest.mark.rule("27.2")
def test_api_answers_every_call_in_the_end(run):
    assert run.api.answered == run.stored

"""Real workers with skewed clocks, kills and lost replies, judged by the effects of their tasks."""

import re
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count

import pytest

from django_mqlite.models import Message
from tests.disturbances.scenario import Scenario
from tests.disturbances.site import Site
from tests.libsql.relay import DROP_REPLY, DROP_REQUEST, relaying
from tests.support import sqld
from tests.support.machines import CLOCK_ERROR, MACHINE
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, at_alias

SKEWS = (120, -120)


@pytest.fixture
def site(subprocesses, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), ExitStack() as stack:
        stack.callback(sqld.drop_database, url := sqld.create_database())
        database = stack.enter_context(at_alias(url, tmp_path))
        site = Site(database=database, stack=stack, server=sqld.servers[url])
        assert database.run("migrate", "--run-syncdb", **site.environment()).ended_well()
        yield site


@pytest.fixture
def relay(site):
    """A relay between the workers and the server."""
    relay = site.stack.enter_context(relaying(site.server.url))
    site.worker_environment["MQLITE_TEST_DATABASE"] = relay.url
    return relay


def start_on_machine(site, skew):
    machine = {MACHINE: f"machine{skew}", CLOCK_ERROR: str(skew)}
    worker = site.start_program("tests.libsql.machine", "runworker", "--threads=4", **machine)
    return worker.wait_ready()


def restart_on_machine(site, skew):
    """Act as a service manager: a worker exits if a fault hits its first transaction."""
    for _ in range(5):
        try:
            return start_on_machine(site, skew)
        except AssertionError as error:
            if not re.search("cannot be used: .*the connection failed", str(error)):
                raise
    return start_on_machine(site, skew)


def disturb_every(relay, period, fault, *, only=""):
    """Disturb each nth request that ends with the text; return the list of those disturbed."""
    numbers, disturbed, earlier = count(1), [], relay.choose_fault

    def choose_fault(statements):
        if statements and only in statements[-1] and next(numbers) % period == 0:
            disturbed.append(statements)
            return fault
        return earlier(statements)

    relay.choose_fault = choose_fault
    return disturbed


def test_worker_whose_clock_is_ahead_takes_no_live_lease_and_starts_nothing_early(site):
    start_on_machine(site, -120)
    site.enqueue("handler", "long", "wait", "finish")
    site.wait_for("start", "long")
    start_on_machine(site, 120)
    due = time.time() + 4 * site.lease

    site.enqueue("handler", "delayed", delay=4 * site.lease)
    (delayed,) = site.wait_for("start", "delayed")
    site.ledger.open("finish")
    site.database.wait_empty()

    assert delayed.time >= due - 0.1
    assert site.ledger.counts("start") == {"long": 1, "delayed": 1}


def test_atomic_writes_happen_once_through_kills_and_lost_replies(site, relay):
    kinds = ("atomic handler", "atomic task", "atomic step")
    jobs = {f"job {number}": kinds[number % 3] for number in range(300)}
    for name, kind in jobs.items():
        site.enqueue(kind, name, "write_and_wait", "open")
    site.ledger.open("open")
    workers = {skew: start_on_machine(site, skew) for skew in SKEWS}
    disturbed = [
        disturb_every(relay, 11, DROP_REPLY, only="COMMIT"),
        disturb_every(relay, 199, DROP_REQUEST, only="COMMIT"),
        disturb_every(relay, 499, DROP_REPLY),
    ]

    for skew in SKEWS * 2:
        site.wait_for("end", "job", len(site.ledger.entries("end")) + 15)
        site.server.kill()
        site.server.start()
        site.wait_for("end", "job", len(site.ledger.entries("end")) + 15)
        workers[skew].kill()
        workers[skew] = restart_on_machine(site, skew)
    site.database.wait_empty(seconds=300)

    rows = Counter(name for (name,) in site.database.rows("SELECT name FROM project_row"))
    assert rows == dict.fromkeys(jobs, 10)
    assert site.database.dead_letters() == []
    assert all(disturbed)


def lost_commit_replies(site, relay):
    disturb_every(relay, 3, DROP_REPLY, only="COMMIT")


def outage(site, relay):
    site.server.kill()
    time.sleep(4 * site.lease)
    site.server.start()


@pytest.mark.parametrize("pool", ["threads", "children"])
@pytest.mark.parametrize("disturb", [lost_commit_replies, outage])
def test_healthy_work_of_every_kind_starts_once(site, relay, disturb, pool):
    scenario = Scenario(site, pool)
    scenario.start()

    disturb(site, relay)
    scenario.finish()

    assert scenario.healthy_counts("start") == dict.fromkeys(scenario.healthy, 1)
    assert scenario.rows() == dict.fromkeys(scenario.writers, 10)
    assert scenario.retried_messages() == []
    assert {site.call("celery_state", name) for name in scenario.celery_ids} == {"SUCCESS"}


def write_until(site, condition):
    """Keep another writer waiting, so that the server enforces its limit of five seconds."""

    def write():
        time.sleep(0.5)
        site.database.rows("DELETE FROM project_row")
        return condition()

    wait_until(write, "the worker to get through", seconds=120)


@pytest.mark.parametrize("state", ["FAILURE", "REVOKED"])
def test_end_of_a_task_reaches_a_large_group_on_a_slow_network(site, relay, state):
    first, last = site.call("enqueue_before_group", ["first", "fail_after", "open"], 400)
    site.ledger.open("open")
    if state == "REVOKED":
        Message.objects.using(ALIAS).filter(queue="default").discard()
    relay.choose_fault = lambda statements: time.sleep(0.02)

    site.start()
    write_until(site, lambda: site.call("celery_state", first) == state)

    assert site.call("celery_state", last) == state


def test_failures_that_exceed_one_transaction_are_all_recorded(site, relay):
    site.lease = 60
    site.call("configure_queues")
    for number in range(150):
        site.enqueue("task", f"job {number}", "fail_after", "fail")
    site.start("--threads=150")
    site.wait_for("wait", "fail", 150)
    relay.choose_fault = lambda statements: time.sleep(0.05)

    site.ledger.open("fail")
    write_until(site, lambda: site.database.left() == 0)

    errors = [letter.errors[-1]["class"] for letter in site.database.dead_letters()]
    assert errors == ["builtins.RuntimeError"] * 150


def test_timeout_ends_a_loop_of_queries(site):
    worker = site.start()

    site.enqueue("timed task", "loop", "query_forever")

    site.wait_for("raise", "loop: Interruption")
    site.database.wait_empty()
    assert worker.popen.poll() is None


def test_idle_worker_sends_few_requests(site, relay):
    site.start().wait_ready()
    wait_until(lambda: relay.count("PRAGMA data_version") >= 12, "the polls to slow down")
    relay.requests.clear()
    started = time.monotonic()

    wait_until(lambda: relay.count("PRAGMA data_version") >= 30, "thirty polls")

    # The worker also checks the health every 15 s, with ten requests.
    health_checks = relay.count("SELECT seq FROM sqlite_sequence WHERE name = 'mqlite_messages'")
    assert 1 <= health_checks <= 3
    assert (len(relay.requests) - 10 * health_checks) / (time.monotonic() - started) < 2.5

"""The consumer of a worker process claims, settles and waits, step by step."""

import logging
import math
from contextlib import closing, contextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject, Retry
from django_mqlite.limits.state import UNLIMITED
from django_mqlite.message import TASK
from django_mqlite.models import Message, Queue
from django_mqlite.queue.workers import registered_workers
from django_mqlite.transactions.notifier import postgresql, sqlite
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.worker.claiming import consumer as consumer_module
from django_mqlite.worker.claiming import lost_claims, pending_settles, queue_choice, upkeep, waits
from django_mqlite.worker.claiming.consumer import Consumer
from django_mqlite.worker.claiming.upkeep import REAP_DELAY_LIMIT
from django_mqlite.worker.database_errors import FIRST_RETRY_DELAY
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.running.pool import Pool, unstarted
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.shutdown import Shutdown
from django_mqlite.worker.upkeep import database_check, sweep_timer
from django_mqlite.worker.upkeep.reaper import Reaper
from django_mqlite.worker.upkeep.registry import WorkerEntry, release_all
from django_mqlite.worker.upkeep.sweep_timer import REAP_AFTER_COMMIT
from tests.settings import ENGINE
from tests.support.operations import outage, reap, row_of, state_of
from tests.support.statements import writes_of
from tests.support.steps import run_handler
from tests.support.systems import IS_WINDOWS, has_notifier
from tests.support.transactions import connect_driver, lock_tables

pytestmark = pytest.mark.django_db(transaction=True)

SLOW_POLL = (postgresql if ENGINE == "postgresql" else sqlite).SLOW_POLL
IDLE_POLL = sqlite.FAST_POLL if IS_WINDOWS else SLOW_POLL


class FakePool(Pool):
    """A pool whose handlers end when the test says so."""

    is_saving = False

    def __init__(self, threads):
        super().__init__(on_finished=lambda: None, call_aside=lambda send: send())
        self.threads = threads

    @property
    def free(self):
        return self.threads - len(self.running)

    @property
    def running_ids(self):
        return [message.pk for message in self.running]

    def end(self, message, error=None):
        self._report(DeliveryResult(message=message, error=error).settlement())

    def wait_for_all(self, seconds):
        return len(self._finished)

    def end_lease(self, message, *, discarded):
        message.delivery.claim.lose()

    def stacks(self):
        return {}

    def _start(self, message):
        message.delivery.begin()

    def _free_slot(self, message):
        pass


@pytest.fixture
def pool():
    return FakePool(threads=2)


@pytest.fixture
def shutdown():
    return Shutdown()


@pytest.fixture
def make_consumer(pool, shutdown, clock, monkeypatch):
    """Make a consumer of the queue `jobs`, or of what the options say, on the test's clock."""
    start = clock.now_ms()
    time = SimpleNamespace(monotonic=lambda: 1_000 + (clock.now_ms() - start) / 1_000)
    timed = (database_check, pending_settles, queue_choice, sweep_timer, upkeep, waits)
    for module in (consumer_module, *timed):
        monkeypatch.setattr(module, "time", time)
    with closing(Wakeup("default")) as wakeup:

        def make(*, reaper=False, entry=None, **options):
            return Consumer(
                WorkerOptions(**{"using": "default", "queues": ("jobs",), **options}),
                {},
                pool=pool,
                wakeup=wakeup,
                shutdown=shutdown,
                reaper=Reaper("default") if reaper else None,
                entry=entry,
            )

        yield make


@pytest.fixture
def start_one(make_consumer, pool, queue):
    """Make a consumer that has claimed a message; return both."""

    def start_one(**options):
        enqueue(queue, 1)
        consumer = make_consumer(**options)
        poll_until_idle(consumer)
        (message,) = pool.running
        return consumer, message

    return start_one


def enqueue(queue, count, **options):
    return [Message.objects.enqueue(str(queue), None, **options) for _ in range(count)]


def poll_until_idle(consumer) -> float:
    """Poll until the consumer waits; return for how many seconds."""
    while (seconds := consumer.poll()) == 0:
        pass
    return seconds


def ids(messages):
    return [message.pk for message in messages]


def other_program():
    return closing(connect_driver(connection))


@contextmanager
def short_timeout():
    """Do not wait for a lock, on any engine."""
    with connection.cursor() as cursor:
        is_sqlite = connection.vendor == "sqlite"
        cursor.execute("PRAGMA busy_timeout = 0" if is_sqlite else "SET lock_timeout = 1")
    if hasattr(connection.connection, "timeout"):
        connection.connection.timeout = 0
    yield
    connection.close()


# Claiming


def test_consumer_claims_for_free_threads_only_under_its_name(make_consumer, pool, queue):
    messages = enqueue(queue, 5)

    assert poll_until_idle(make_consumer(name="host:1:abcd")) == IDLE_POLL

    assert pool.running_ids == ids(messages[:2])
    assert [row_of(message)["locked_by"] for message in messages[:2]] == ["host:1:abcd"] * 2
    assert [state_of(message) for message in messages[2:]] == ["active"] * 3


@pytest.mark.parametrize(
    ("round_robin", "queues"),
    [(False, ["first", "first", "jobs", "jobs"]), (True, ["jobs", "first", "jobs", "first"])],
)
def test_served_queues_are_claimed_in_order_or_in_turn(
    make_consumer, pool, queue, make_queue, round_robin, queues
):
    pool.threads = 1
    for name in ("first", "other"):
        make_queue(name)
    for name in ("jobs", "first", "other"):
        enqueue(name, 2)
    consumer = make_consumer(queues=("first", "jobs"), round_robin=round_robin)
    handled = []

    for _ in range(4):
        poll_until_idle(consumer)
        handled.append(pool.running[0].queue)
        pool.end(pool.running[0])
        consumer.poll(claim=False)

    assert handled == queues


def test_consumer_claims_at_most_max_messages(make_consumer, pool, queue):
    pool.threads = 10
    enqueue(queue, 5)
    consumer = make_consumer(max_messages=3)

    poll_until_idle(consumer)

    assert len(pool.running) == consumer.allowance.claimed == 3


def test_paused_queue_is_claimed_when_resumed(make_consumer, pool, queue):
    enqueue(queue, 1)
    queue.pause()
    consumer = make_consumer()
    poll_until_idle(consumer)
    assert pool.running == []

    with other_program() as other:
        other.execute("UPDATE mqlite_queues SET paused = false")
    poll_until_idle(consumer)

    assert len(pool.running) == 1


def test_queue_deleted_before_the_claim_does_not_stop_the_others(
    make_consumer, pool, queue, monkeypatch
):
    enqueue(queue, 1)
    consumer = make_consumer(queues=("ghost", "jobs"))
    with monkeypatch.context() as patched:
        claimable = dict.fromkeys(("ghost", "jobs"), UNLIMITED)
        patched.setattr(queue_choice, "claimable_limits", lambda *arguments: claimable)
        assert consumer.poll() == 0
    assert pool.running == []

    poll_until_idle(consumer)

    assert len(pool.running) == 1


# Settling


def test_messages_are_settled_by_the_results_of_their_handlers(make_consumer, pool, queue):
    pool.threads = 4
    completed, rejected, retried, failed = enqueue(queue, 4)
    consumer = make_consumer()
    poll_until_idle(consumer)
    errors = [None, Reject("Broken", "no hope"), Retry(delay=60), ValueError("no")]

    for message, error in zip(list(pool.running), errors, strict=True):
        pool.end(message, error)
    poll_until_idle(consumer)

    assert state_of(completed) == "gone"
    assert row_of(rejected)["dead_letter_reason"] == "Broken"
    assert state_of(retried) == state_of(failed) == "scheduled"
    assert row_of(failed)["errors"][0]["class"] == "builtins.ValueError"
    assert pool.running == []


@pytest.mark.sqlite_only("PostgreSQL needs no BEGIN; see test_guessed_claims.py")
def test_settles_and_the_next_claims_share_one_commit(make_consumer, pool, queue):
    enqueue(queue, 4)
    consumer = make_consumer()
    poll_until_idle(consumer)
    for message in list(pool.running):
        pool.end(message)

    with CaptureQueriesContext(connection) as captured:
        consumer.poll()

    begun = [query["sql"] for query in captured if query["sql"].startswith("BEGIN")]
    assert begun == ["BEGIN IMMEDIATE"]
    assert len(pool.running) == 2
    assert Message.objects.count() == 2


def test_completed_head_lets_a_burst_claim_the_next_of_its_group(make_consumer, pool, group_queue):
    first, second = enqueue(group_queue, 2, group_id="a")
    consumer = make_consumer(queues=("groups",), burst=True)
    poll_until_idle(consumer)
    assert pool.running_ids == [first.pk]
    pool.end(pool.running[0])

    consumer.poll()
    assert not consumer._done
    poll_until_idle(consumer)
    assert pool.running_ids == [second.pk]

    pool.end(pool.running[0])
    poll_until_idle(consumer)
    assert consumer._done


@pytest.mark.parametrize("error", [None, ValueError("too late")])
def test_settle_by_the_handler_stays_and_a_later_error_is_logged(queue, caplog, error):
    (message,) = enqueue(queue, 1)

    def settle_and_raise(message):
        message.complete()
        if error:
            raise error

    with caplog.at_level(logging.WARNING, "django_mqlite"):
        run_handler(settle_and_raise)

    assert state_of(message) == "gone"
    records = [(record.levelno, record.id, record.exc_info[1]) for record in caplog.records]
    assert records == ([(logging.ERROR, message.pk, error)] if error else [])


def test_result_of_a_lost_lease_is_ignored(start_one, pool, shutdown, queue, clock, caplog):
    consumer, message = start_one()
    clock.advance(queue.lock_duration)
    reap()
    before = row_of(message)

    pool.end(message, Reject("Broken"))
    pool.threads = 1
    shutdown.request()
    consumer.poll(claim=False)

    assert row_of(message) == before
    assert [record.id for record in caplog.records if "taken" in record.message] == [message.pk]


def test_settle_that_cannot_be_written_is_retried_and_logged_once(start_one, pool, caplog):
    consumer, message = start_one()
    pool.end(message)

    with short_timeout(), other_program() as other:
        lock_tables(other)
        assert consumer.poll() == FIRST_RETRY_DELAY
        assert consumer.poll() == 2 * FIRST_RETRY_DELAY
    assert state_of(message) == "locked"
    poll_until_idle(consumer)

    assert state_of(message) == "gone"
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


@pytest.mark.parametrize(
    ("lease_lost", "counts", "error"),
    [
        (False, (1, 1), ("django_mqlite.exceptions.Interrupted", "stopped")),
        (True, (2, 0), ("", "lost its lease")),
    ],
)
def test_running_message_is_given_back_at_the_end(start_one, shutdown, lease_lost, counts, error):
    """A handler that lost its lease by its own fault uses up a delivery."""
    consumer, message = start_one(shutdown_timeout=0)
    message.delivery.claim.is_lost = lease_lost
    shutdown.request()

    consumer.run()

    (message,) = Message.objects.claim("jobs")
    assert (message.delivery_count, message.interruptions) == counts
    assert message.errors[0]["class"] == error[0]
    assert error[1] in message.errors[0]["message"]


@pytest.mark.rule("10.8")
@pytest.mark.parametrize("fair", [False, True])
def test_poison_candidate_stops_one_worker_and_is_recalled_once_idle(start_one, pool, queue, fair):
    consumer, other = start_one()
    candidate, later = enqueue(queue, 2)
    Queue.objects.configure("jobs", backoff_base=0)
    for _ in range(2):
        Message.objects.claim("jobs", worker="gone")
        release_all("default", "gone", "it was killed")
    Queue.objects.configure("jobs", fair=fair)
    consumer._queues._version = -1  # as if another connection had committed

    consumer.poll()
    consumer.poll()
    assert (state_of(candidate), state_of(later)) == ("scheduled", "active")

    pool.end(other)
    poll_until_idle(consumer)
    assert [(message.pk, message.delivery_count) for message in pool.running] == [(candidate.pk, 3)]

    pool.end(pool.running[0])
    poll_until_idle(consumer)
    assert pool.running_ids == [later.pk]


@pytest.mark.rule("10.7")
def test_claim_that_outlasts_a_shutdown_request_starts_nothing(
    make_consumer, shutdown, queue, clock, monkeypatch
):
    enqueue(queue, 1)
    write = pending_settles.settle_and_claim

    def write_after_request(*args, **kwargs):
        shutdown.request()
        return write(*args, **kwargs)

    monkeypatch.setattr(pending_settles, "settle_and_claim", write_after_request)

    make_consumer(shutdown_timeout=0).run()

    clock.advance(1)
    Reaper("default").poll()
    (message,) = Message.objects.claim("jobs")
    assert (message.delivery_count, message.interruptions) == (1, 0)


@pytest.mark.rule("10.7")
@pytest.mark.parametrize(("rolls_back", "state"), [(True, "active"), (False, "gone")])
def test_message_is_given_back_only_if_its_own_settle_was_rolled_back(
    start_one, shutdown, caplog, rolls_back, state
):
    consumer, message = start_one(shutdown_timeout=0)
    with transaction.atomic():
        message.complete()
        transaction.set_rollback(rolls_back)
    shutdown.request()

    consumer.run()

    assert state_of(message) == state
    assert "was taken from" not in caplog.text


def test_finished_message_is_settled_at_the_end(make_consumer, pool, shutdown, queue):
    enqueue(queue, 2)
    consumer = make_consumer(shutdown_timeout=0)
    poll_until_idle(consumer)
    finished, running = pool.running
    pool.end(finished)
    shutdown.request()

    consumer.run()

    assert [state_of(finished), state_of(running)] == ["gone", "active"]


@pytest.mark.rule("10.9")
@pytest.mark.parametrize("commits_late", [False, True])
def test_messages_of_a_claim_without_a_reply_start_once(
    make_consumer, pool, queue, monkeypatch, commits_late
):
    consumer, calls = make_consumer(), []
    enqueue(queue, 2)
    write = pending_settles.settle_and_claim
    monkeypatch.setattr(lost_claims, "CHECK_INTERVAL", 0)

    def lose_reply(*args, **options):
        calls.append(partial(write, *args, **options))
        raise outage()

    with monkeypatch.context() as patch:
        patch.setattr(pending_settles, "settle_and_claim", lose_reply)
        consumer.poll()
    if commits_late:
        consumer.poll(claim=False)
    calls[0]()

    consumer.poll()
    consumer.poll()

    assert [message.delivery_count for message in pool.running] == [1, 1]


# Waiting


def test_idle_consumer_only_reads(make_consumer, queue):
    consumer = make_consumer(reaper=True)
    poll_until_idle(consumer)

    with CaptureQueriesContext(connection) as captured:
        seconds = poll_until_idle(consumer)

    assert writes_of(captured) == []
    assert 0 < seconds <= SLOW_POLL


@has_notifier
def test_retry_that_is_due_soon_shortens_the_wait(start_one, pool):
    consumer, message = start_one(reaper=True)
    pool.end(message, Retry(delay=0.001))

    poll_until_idle(consumer)

    assert consumer.poll() == pytest.approx(REAP_AFTER_COMMIT)


class FakeEntry:
    """An entry of the registry that remembers what it counts."""

    suspects_outage = False

    def __init__(self):
        self.states, self.observer = [], self

    def delivery_ended(self, message, ended_ms, outcome):
        self.states.append((message.pk, message.state))

    def set_timed_out(self, ids):
        pass

    def count_receivers(self, sample):
        pass

    def refresh(self, *, in_flight, stacks, with_checks):
        pass

    def set_queues(self, queues):
        pass


def test_added_queue_is_registered_before_its_first_task_starts(queue, make_consumer, pool):
    Queue.objects.create_queue("mail")
    task = Message.objects.enqueue("mail", b"{}", content_type=TASK)
    queues = {"queues": ("jobs",), "dormant_queues": ("mail",)}
    consumer = make_consumer(entry=WorkerEntry(WorkerOptions(using="default", **queues)), **queues)

    consumer.poll()

    assert pool.running_ids == [task.pk]
    assert list(registered_workers("default")[0].queues) == ["jobs", "mail"]


def test_delivery_is_counted_once_by_its_outcome(queue, make_consumer, pool):
    entry = FakeEntry()
    consumer = make_consumer(entry=entry)
    done, failed = enqueue(queue, 2)
    consumer.poll()
    pool.end(pool.running[0])
    pool.end(pool.running[1], Reject("Broken"))
    consumer.poll()
    settled, lost = enqueue(queue, 2)
    consumer.poll()
    pool.running[0].complete()
    pool.end(pool.running[0])
    pool.running[1].claimed_token = "lost"
    pool.end(pool.running[1])
    consumer.poll()
    consumer.poll()

    assert entry.states == [
        (done.pk, "completed"),
        (failed.pk, "dead_lettered"),
        (settled.pk, "completed"),
    ]
    assert state_of(lost) == "locked"


@pytest.mark.parametrize(
    ("late_by", "order"),
    [(0, ["started"]), (REAP_DELAY_LIMIT, ["reaped", "started"])],
    ids=["due", "late"],
)
def test_claims_delay_a_sweep_that_is_due_for_a_short_time(
    make_consumer, pool, queue, monkeypatch, late_by, order
):
    events = []
    consumer = make_consumer(reaper=True)
    monkeypatch.setattr(pool, "start", lambda message: events.append("started"))
    monkeypatch.setattr(Reaper, "poll", lambda self: events.append("reaped") or 60)
    consumer._waits.was_woken = True
    enqueue(queue, 1)
    consumer._sweeps.due_at = consumer_module.time.monotonic() - late_by

    consumer.poll()

    assert events == order


# Limits


@pytest.fixture
def reads(monkeypatch):
    """The reads of claimable queues."""
    reads, read = [], queue_choice.claimable_limits

    def counted(using, *ranges):
        reads.append(using)
        return read(using, *ranges)

    monkeypatch.setattr(queue_choice, "claimable_limits", counted)
    return reads


@pytest.mark.rule("17.8")
def test_limited_worker_sleeps_until_the_next_token(clock, make_queue, make_consumer, pool, reads):
    queue = make_queue("jobs", rate="100/0.01s")
    enqueue(queue, 101)
    Message.objects.claim("jobs", limit=100)
    consumer = make_consumer()

    assert poll_until_idle(consumer) == pytest.approx(0.01)
    assert pool.running == []

    clock.advance(0.01)
    reads.clear()
    consumer.poll()

    assert (len(reads), len(pool.running)) == (1, 1)


@pytest.mark.rule("17.8")
@pytest.mark.parametrize("limit", [{"rate": "1/h"}, {"max_in_flight": 1}], ids=str)
@has_notifier
def test_limited_worker_reads_nothing_while_it_waits(
    clock, make_queue, make_consumer, pool, reads, limit
):
    queue = make_queue("jobs", **limit)
    enqueue(queue, 2)
    Message.objects.claim("jobs")
    consumer = make_consumer()
    assert poll_until_idle(consumer) == SLOW_POLL
    reads.clear()

    for _ in range(5):
        assert consumer.poll() == SLOW_POLL

    assert (reads, pool.running) == ([], [])


@pytest.mark.rule("17.8")
def test_limited_worker_claims_after_its_own_settle(clock, make_queue, make_consumer, pool):
    queue = make_queue("jobs", max_in_flight=1)
    first, second = enqueue(queue, 2)
    consumer = make_consumer()
    poll_until_idle(consumer)
    assert pool.running_ids == [first.pk]

    pool.end(pool.running[0])
    poll_until_idle(consumer)

    assert pool.running_ids == [second.pk]


@pytest.mark.rule("17.8")
def test_limited_worker_claims_after_the_settle_of_another(clock, make_queue, make_consumer, pool):
    queue = make_queue("jobs", max_in_flight=1)
    _, second = enqueue(queue, 2)
    (held,) = Message.objects.claim("jobs")
    consumer = make_consumer()
    poll_until_idle(consumer)

    with other_program() as other:  # commits, as another worker does
        other.execute(f"DELETE FROM mqlite_messages WHERE id = {held.pk}")
    poll_until_idle(consumer)

    assert pool.running_ids == [second.pk]


@pytest.mark.rule("17.8")
def test_limited_worker_claims_when_a_lease_expires(clock, make_queue, make_consumer, pool):
    queue = make_queue("jobs", max_in_flight=1)
    _, second = enqueue(queue, 2)
    Message.objects.claim("jobs", lock_duration=0.02)
    consumer = make_consumer()  # without a reaper
    assert poll_until_idle(consumer) == pytest.approx(0.02)

    clock.advance(0.02)
    consumer.poll()

    assert pool.running_ids == [second.pk]


@pytest.mark.rule("17.8")
@pytest.mark.parametrize("limit", [{"rate": "1/h"}, {"max_in_flight": 1}], ids=str)
@pytest.mark.parametrize("round_robin", [False, True])
def test_limited_queue_does_not_keep_others_waiting(
    clock, make_queue, make_consumer, pool, limit, round_robin
):
    enqueue(make_queue("jobs", **limit), 5)
    free = enqueue(make_queue("free"), 5)
    pool.threads = 4
    consumer = make_consumer(queues=("jobs", "free"), round_robin=round_robin)

    poll_until_idle(consumer)

    assert [message.queue for message in pool.running].count("free") >= 3
    assert pool.free == 0
    for message in [message for message in pool.running if message.queue == "free"]:
        pool.end(message)
    poll_until_idle(consumer)
    assert sorted(message.queue for message in pool.running).count("jobs") == 1
    assert state_of(free[-1]) == "locked"


@pytest.mark.rule("17.8")
@pytest.mark.parametrize(
    ("limit", "key"),
    [
        ({"rate": "1/h"}, None),
        ({"max_in_flight": 1}, None),
        ({"rate_per_key": "1/h"}, "a"),
        ({"max_in_flight_per_key": 1}, "a"),
        ({"cost_rate": "1/h"}, None),
        ({"cost_rate_per_key": "1/h"}, "a"),
    ],
    ids=str,
)
def test_burst_waits_for_messages_behind_a_limit(clock, make_queue, make_consumer, limit, key):
    queue = make_queue("jobs", **limit)
    enqueue(queue, 2, limit_key=key)
    Message.objects.claim("jobs")
    consumer = make_consumer(burst=True)
    poll_until_idle(consumer)
    assert not consumer._done

    with other_program() as other:
        other.execute("DELETE FROM mqlite_messages")
    poll_until_idle(consumer)

    assert consumer._done


@pytest.mark.sqlite_only("on PostgreSQL, no busy worker needs the query")
@pytest.mark.parametrize(
    ("queues", "queries"), [(("jobs", "other"), 0), (("other", "jobs"), 1)], ids=["first", "second"]
)
def test_only_a_backlog_of_the_first_queue_saves_the_query(
    queue, make_queue, make_consumer, pool, queues, queries
):
    make_queue("other")
    Message.objects.enqueue_many("jobs", range(4))
    consumer = make_consumer(queues=queues)
    consumer.poll()
    Message.objects.enqueue("other", None)
    pool.end(pool.running[0])

    with CaptureQueriesContext(connection) as captured:
        consumer.poll()

    assert pool.running[-1].queue == queues[0]
    assert sum(query["sql"].split()[0] == "SELECT" for query in captured) == queries


@pytest.mark.rule("10.8")
def test_waiting_poison_candidate_is_given_back_before_another_starts(make_consumer, pool, queue):
    messages = enqueue(queue, 2)
    Queue.objects.configure("jobs", backoff_base=0)
    for _ in range(2):
        Message.objects.claim("jobs", limit=2, worker="gone")
        release_all("default", "gone", "it was killed")
    states_at_start = []
    pool.start = lambda message: states_at_start.append(list(map(state_of, messages)))

    make_consumer().poll()

    assert states_at_start[0] == ["locked", "scheduled"]


each_key_limit = pytest.mark.parametrize(
    "limit", [{"max_in_flight_per_key": 1}, {"rate_per_key": "1/h"}]
)


@each_key_limit
def test_worker_only_reads_while_every_key_is_at_its_limit(clock, make_queue, make_consumer, limit):
    enqueue(make_queue("jobs", **limit), 5, limit_key="k")
    Message.objects.claim("jobs")
    consumer = make_consumer(reaper=True)
    poll_until_idle(consumer)

    with CaptureQueriesContext(connection) as captured:
        for _ in range(10):
            clock.advance(seconds := consumer.poll())
            assert seconds > 0

    assert writes_of(captured) == []


each_scope = pytest.mark.parametrize("scope", [{}, {"key": "k"}, {"group": "g"}], ids=str)


@pytest.mark.rule("17.13")
@each_scope
@pytest.mark.parametrize("until", [None, "1h"])
def test_burst_ends_if_only_paused_work_is_left(queue, make_consumer, pool, scope, until):
    enqueue(queue, 2, limit_key="k", group_id="g")
    queue.pause(**scope, until=until)
    consumer = make_consumer(burst=True)

    poll_until_idle(consumer)

    assert (consumer._done, pool.running) == (True, [])


@pytest.mark.rule("17.13")
@each_scope
def test_idle_worker_wakes_at_the_end_of_a_pause(clock, queue, make_consumer, pool, scope):
    enqueue(queue, 1, limit_key="k", group_id="g")
    queue.pause(**scope, until=5.3)
    consumer, start = make_consumer(reaper=True), clock.now_ms()

    polls = polls_until_claim(consumer, pool, clock)

    assert 5_300 <= clock.now_ms() - start <= 5_320
    assert polls < 40


@pytest.mark.rule("17.12")
@pytest.mark.parametrize("limit", ["cost_rate", "cost_rate_per_key"])
@pytest.mark.parametrize("fair", [False, True])
def test_worker_sleeps_while_a_cost_waits(clock, make_queue, make_consumer, pool, limit, fair):
    queue = make_queue("jobs", fair=fair, **{limit: "10/5.3s"})
    enqueue(queue, 2, limit_key="k", cost=6)
    Message.objects.claim("jobs")
    consumer, start = make_consumer(reaper=True), clock.now_ms()

    polls = polls_until_claim(consumer, pool, clock)

    assert 5_300 <= clock.now_ms() - start <= 5_320
    assert polls < 40


@pytest.mark.rule("27.13")
@pytest.mark.parametrize(("rate", "seconds"), [("1/0.02s", 0.2), ("1/0.6s", 6), ("5/s", 2)])
def test_backlog_gets_nine_tenths_of_its_own_rate(clock, queue, make_consumer, pool, rate, seconds):
    Queue.objects.configure_key("jobs", "k", rate=rate)
    enqueue(queue, 20, limit_key="k")
    consumer, start, started = make_consumer(reaper=True), clock.now_ms(), 0

    while started <= 10:
        assert polls_until_claim(consumer, pool, clock) < 100
        started += len(pool.running)
        for message in pool.running:
            pool.end(message)

    assert seconds <= (clock.now_ms() - start) / 1_000 <= seconds / 0.9


def polls_until_claim(consumer, pool, clock) -> int:
    """Poll and sleep as the worker asks; return the number of polls, or 100 if none claims."""
    for polls in range(1, 100):
        seconds = consumer.poll()
        if pool.running:
            return polls
        clock.advance(math.ceil(seconds * 1_000) / 1_000)
    return 100


@each_key_limit
@pytest.mark.parametrize("delay", [0, 60], ids=["paused", "delayed"])
def test_burst_does_not_wait_for_a_key_that_holds_nothing_back(
    clock, make_queue, make_consumer, limit, delay
):
    enqueue(queue := make_queue("jobs", **limit), 2, limit_key="k", delay=delay)
    Message.objects.claim("jobs", limit=2)
    if not delay:
        queue.pause()
    consumer = make_consumer(burst=True)

    poll_until_idle(consumer)

    assert consumer._done


@pytest.mark.parametrize("period_ms", [20, 500])
def test_worker_claims_at_each_token_of_a_key(clock, make_queue, make_consumer, pool, period_ms):
    enqueue(make_queue("jobs", rate_per_key=f"1/{period_ms}ms"), 4, limit_key="k")
    consumer, start, times = make_consumer(reaper=True), clock.now_ms(), []

    while len(times) < 4:
        seconds = poll_until_idle(consumer)
        if pool.running:
            times.append(clock.now_ms() - start)
            pool.end(pool.running[0])
        else:
            clock.advance(max(seconds, 0.001))

    assert times == pytest.approx([period_ms * number for number in range(4)], abs=3)


def test_message_that_is_given_back_does_not_use_up_max_messages(make_consumer, pool, queue):
    enqueue(queue, 3)
    consumer = make_consumer(max_messages=2)
    poll_until_idle(consumer)
    pool.threads, ids = 3, pool.running_ids

    pool._report(unstarted(pool.running[-1]))
    poll_until_idle(consumer)
    consumer.poll()

    assert (pool.running_ids, consumer.allowance.claimed) == (ids, 2)


@pytest.mark.parametrize(
    ("waiting", "queue_threads", "running", "gathers"),
    [(1, {}, 1, False), (3, {}, 2, True), (3, {"jobs": 1}, 1, True), (1, {"jobs": 2}, 1, False)],
)
def test_only_a_full_claim_waits_for_its_handlers(
    make_consumer, queue, waiting, queue_threads, running, gathers
):
    enqueue(queue, waiting)
    consumer = make_consumer(threads=2, queue_threads=queue_threads)
    consumer._waits.gather, consumer._waits.wait = gather, wait = Mock(), Mock()

    consumer.poll()
    consumer._wait(0.5)
    consumer._wait(0)

    assert gather.mock_calls == [call(0, started=running)] * gathers
    assert wait.mock_calls == [call(0.5, for_messages=running < 2), call(0, for_messages=False)]

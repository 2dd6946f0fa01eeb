"""On PostgreSQL, a worker that is woken or completes a delivery claims without a query first."""
# ruff: noqa: F811 - fixtures of another module

import re
from contextlib import contextmanager

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message, Queue
from django_mqlite.queue import lookup
from django_mqlite.queue.delivery import scan_positions
from django_mqlite.queue.delivery.scan_positions import WATCH_INTERVAL
from django_mqlite.transactions.notifier import postgresql as notifier
from django_mqlite.worker.claiming import dormant_queues, queue_choice
from django_mqlite.worker.claiming.queue_choice import GUESS_FOR, MAX_GUESSED_QUEUES
from django_mqlite.worker.claiming.upkeep import REAP_DELAY_LIMIT, ROUTINE_INTERVAL
from django_mqlite.worker.upkeep.reaper import Reaper
from django_mqlite.worker.upkeep.sweep_timer import REAP_BESIDE_BACKLOG
from tests.integration.worker.claiming.test_consumer import (  # noqa: F401 - fixtures
    SLOW_POLL,
    FakeEntry,
    enqueue,
    ids,
    make_consumer,
    pool,
    shutdown,
)
from tests.integration.worker.claiming.test_muted_listeners import (  # noqa: F401 - fixtures
    enqueue_notifies,
    listener_clock,
    notifications_of,
    read_answer,
)
from tests.support.engines import execute
from tests.support.operations import state_of
from tests.support.transactions import another_connection

pytestmark = [
    pytest.mark.postgresql_only("on SQLite, a claim takes the write lock"),
    pytest.mark.django_db(transaction=True),
]


@pytest.fixture
def idle(queue, make_consumer):
    """Make a consumer that has found its queues empty."""

    def idle(**options):
        consumer = make_consumer(**options)
        poll_until_idle(consumer)
        return consumer

    return idle


def poll_until_idle(consumer) -> float:
    """Poll until the consumer waits, while no event occurs; return for how many seconds."""
    consumer._waits.was_woken = False
    for _ in range(5):
        if seconds := consumer.poll():
            return seconds
    pytest.fail("the consumer does not wait")


def wake(consumer) -> float:
    """End a wait with an event, and poll once."""
    consumer._waits.wakeup.notify()
    consumer._wait(SLOW_POLL)
    return consumer.poll()


@pytest.fixture
def statements(monkeypatch):
    """Record the statements of a block by their function or first word."""
    read_version = lookup.data_version

    def data_version(using):
        connection.queries_log.append({"sql": "version"})  # it bypasses Django's cursor
        return read_version(using)

    @contextmanager
    def recorded():
        names = []
        with CaptureQueriesContext(connection) as captured:
            yield names
        for query in captured:
            function = re.search(r"FROM mqlite_(\w+)\(", query["sql"])
            names.append(function[1] if function else query["sql"].split()[0])

    monkeypatch.setattr(lookup, "data_version", data_version)
    return recorded


# Statements


def test_message_needs_one_statement_to_start_and_one_to_end(idle, pool, statements):
    consumer = idle()
    (message,) = enqueue("jobs", 1)

    with statements() as sent:
        assert wake(consumer) == SLOW_POLL
        pool.end(pool.running[0])
        assert wake(consumer) == SLOW_POLL

    assert sent == ["complete_and_claim"] * 2
    assert state_of(message) == "gone"


def test_wait_without_an_event_is_followed_by_one_read(idle, statements):
    consumer = idle()

    with statements() as sent:
        consumer._wait(0)
        consumer.poll()

    assert sent == ["version"]


def test_message_of_another_queue_costs_one_statement_and_no_write(idle, make_queue, statements):
    consumer = idle()
    enqueue(make_queue("other"), 1)
    next_id = "SELECT pg_current_xact_id()::text::bigint"
    ((before,),) = execute(connection, next_id)

    with statements() as sent:
        assert wake(consumer) == SLOW_POLL

    assert sent == ["complete_and_claim"]
    assert execute(connection, next_id) == [(before + 1,)]


def test_worker_with_many_queues_queries_first(idle, make_queue, statements):
    names = [make_queue(f"queue-{number}").name for number in range(MAX_GUESSED_QUEUES)]
    consumer = idle(queues=("jobs", *names))

    with statements() as sent:
        wake(consumer)

    assert sent == ["version"]


def test_failure_is_settled_without_claims_from_empty_queues(idle, make_queue, pool, statements):
    make_queue("other")
    consumer = idle(queues=("jobs", "other"))
    enqueue("jobs", 1)
    wake(consumer)
    pool.end(pool.running[0], ValueError("no"))

    with statements() as sent:
        wake(consumer)

    assert sent[:2] == ["version", "claimable"]


# Notifications


def test_busy_worker_sends_and_causes_no_notifications(idle, pool, clock):
    consumer = idle()
    enqueue("jobs", 12)

    def work():
        for _ in range(4):
            wake(consumer)
            for message in list(pool.running):
                pool.end(message)
            clock.advance(notifier.MUTE_AFTER)

    assert notifications_of(work) == 0
    read_answer(consumer._waits.wakeup)
    assert not enqueue_notifies()


def test_worker_with_a_free_thread_keeps_its_notifications(idle, pool, clock):
    consumer = idle()
    enqueue("jobs", 1)

    for _ in range(3):
        wake(consumer)
        clock.advance(2 * notifier.MUTE_AFTER)
    read_answer(consumer._waits.wakeup)

    assert (pool.free, enqueue_notifies()) == (1, True)


def test_stopping_worker_requests_no_notifications(idle, pool, shutdown, monkeypatch):
    consumer = idle(shutdown_timeout=60)
    enqueue("jobs", 1)
    wake(consumer)
    requests = []

    def wait(seconds, *, for_messages=True):
        requests.append(for_messages)
        for message in pool.running:
            pool.end(message)

    monkeypatch.setattr(consumer._waits.wakeup, "wait", wait)
    shutdown.request()
    consumer.run()

    assert set(requests) == {False}


def test_commit_without_a_notification_is_found_by_the_next_poll(idle, pool):
    consumer = idle()
    with another_connection() as other:
        other.execute("BEGIN")
        other.execute(
            "INSERT INTO mqlite_messages (queue, enqueued_at, body) VALUES ('jobs', 0, '')"
        )
        assert wake(consumer) == SLOW_POLL
        other.execute("COMMIT")

    poll_until_idle(consumer)

    assert len(pool.running) == 1


# What is claimed


@pytest.mark.parametrize(("options", "count"), [({}, 2), ({"max_messages": 1}, 1)], ids=str)
def test_guess_claims_for_free_threads_only(idle, pool, options, count):
    consumer = idle(**options)
    messages = enqueue("jobs", 4)

    wake(consumer)
    wake(consumer)

    assert pool.running_ids == ids(messages[:count])
    assert Message.objects.filter(state="locked").count() == count


@pytest.mark.parametrize(
    ("round_robin", "expected"),
    [(False, ["first"] * 3 + ["jobs"]), (True, ["first", "jobs"] * 2)],
)
def test_guesses_take_queues_in_order_or_in_turn(idle, make_queue, pool, round_robin, expected):
    pool.threads = 1
    make_queue("first")
    consumer = idle(queues=("first", "jobs"), round_robin=round_robin)
    enqueue("jobs", 3)
    enqueue("first", 3)
    handled = []

    for _ in range(4):
        wake(consumer)
        handled.append(pool.running[0].queue)
        pool.end(pool.running[0])

    assert handled == expected


def test_guess_keeps_to_the_threads_of_each_queue(idle, make_queue, pool):
    pool.threads = 3
    make_queue("mail")
    consumer = idle(queues=("mail", "jobs"), threads=3, queue_threads={"mail": 1})
    enqueue("mail", 3)

    assert wake(consumer) == SLOW_POLL
    assert [message.queue for message in pool.running] == ["mail"]

    enqueue("jobs", 3)
    wake(consumer)
    assert [message.queue for message in pool.running] == ["mail", "jobs", "jobs"]


def test_guess_skips_a_paused_queue(idle, queue, pool):
    consumer = idle()
    queue.pause()
    enqueue(queue, 1)

    assert (wake(consumer), pool.running) == (SLOW_POLL, [])

    queue.resume()
    wake(consumer)
    assert len(pool.running) == 1


@pytest.mark.rule("17.8")
def test_guess_that_meets_a_new_rate_sleeps_until_the_next_token(idle, queue, pool):
    pool.threads = 4
    consumer = idle()
    Queue.objects.configure("jobs", rate="2/0.5s")
    enqueue(queue, 4)

    assert wake(consumer) == 0

    assert (poll_until_idle(consumer), len(pool.running)) == (pytest.approx(0.5), 2)


def test_deleted_queue_does_not_keep_guesses_failing(idle, make_queue, pool):
    other = make_queue("other")
    consumer = idle(queues=("jobs", "other"))
    (message,) = enqueue("jobs", 1)
    wake(consumer)
    for fraction in (0.1, 0.2):  # the second is written with the completion, in a transaction
        pool.running[0].set_progress(fraction)
    pool.end(pool.running[0])
    other.delete()

    poll_until_idle(consumer)

    assert state_of(message) == "gone"


# What only a query or a sweep finds


@pytest.fixture
def dormant(idle, make_queue, monkeypatch):
    """An idle consumer with the dormant queue `spare`, in which every message counts as a task."""
    monkeypatch.setattr(dormant_queues, "next_is_task", lambda using, queue: True)
    make_queue("spare")
    return idle(dormant_queues=("spare",))


def test_empty_guess_is_followed_by_a_query_for_dormant_queues(dormant, pool):
    messages = enqueue("spare", 1)

    assert wake(dormant) == 0
    wake(dormant)

    assert pool.running_ids == ids(messages)


def test_dormant_queue_is_noticed_while_guesses_succeed(dormant, pool, clock):
    enqueue("spare", 1)

    for _ in range(2):
        enqueue("jobs", 1)
        wake(dormant)
        pool.end(pool.running[0])
        clock.advance(GUESS_FOR)

    assert dormant._queues.dormant.served == ("jobs", "spare")


def test_idle_worker_finds_a_message_behind_its_position(idle, pool, clock, monkeypatch):
    for name, value in {"MANY_ENTRIES": 1, "OVERLAP": 0, "time": queue_choice.time}.items():
        monkeypatch.setattr(scan_positions, name, value)
    behind, ahead = enqueue("jobs", 2)
    (held,) = Message.objects.claim("jobs")
    consumer = idle()  # without a reaper, whose sweeps are followed by a query
    held.abandon(delay=0)
    poll_until_idle(consumer)
    assert pool.running_ids == [ahead.pk]

    clock.advance(scan_positions.MAX_SECONDS)
    poll_until_idle(consumer)

    assert pool.running_ids == [ahead.pk, behind.pk]


def test_burst_does_not_end_while_a_transaction_locks_a_message(make_consumer, queue, pool):
    pool.threads = 1
    _, locked = enqueue(queue, 2)
    consumer = make_consumer(burst=True)
    consumer.poll()
    pool.end(pool.running[0])

    with another_connection() as other:
        other.execute("BEGIN")
        other.execute(f"SELECT FROM mqlite_messages WHERE id = {locked.pk} FOR UPDATE")
        wake(consumer)
        poll_until_idle(consumer)
        assert not consumer._done
        other.execute("ROLLBACK")
    poll_until_idle(consumer)
    assert pool.running_ids == [locked.pk]

    pool.end(pool.running[0])
    poll_until_idle(consumer)
    assert consumer._done


@pytest.mark.parametrize("has_reaper", [True, False])
def test_worker_sweeps_and_registers_while_guesses_succeed(idle, pool, clock, has_reaper):
    events, entry = [], FakeEntry()
    consumer = idle(entry=entry)
    clock.advance(ROUTINE_INTERVAL)
    entry.refresh = lambda **_: events.append("registered")
    if has_reaper:
        consumer._sweeps.reaper = Reaper("default")
        consumer._sweeps.reaper.poll = lambda: events.append("swept") or 60
    enqueue("jobs", 6)

    for _ in range(3):
        wake(consumer)
        pool.end(pool.running[0])
        clock.advance(REAP_BESIDE_BACKLOG + 2 * REAP_DELAY_LIMIT)

    assert events == (["swept", "registered"] if has_reaper else ["registered"]) * 3


def test_backlog_postpones_the_sweep_of_a_single_thread(idle, pool):
    pool.threads = 1
    consumer = idle(reaper=True)
    enqueue("jobs", 2)
    wake(consumer)
    consumer._sweeps.run()

    pool.end(pool.running[0])
    wake(consumer)

    assert consumer._sweeps.due_at - queue_choice.time.monotonic() == REAP_BESIDE_BACKLOG


# Queues with limits

each_order = pytest.mark.parametrize("queues", [("mail", "jobs"), ("jobs", "mail")], ids=",".join)


def deliver(consumer, pool, queue):
    enqueue(queue, 1)
    wake(consumer)
    poll_until_idle(consumer)
    (message,) = pool.running
    pool.end(message)
    wake(consumer)
    poll_until_idle(consumer)


@each_order
@pytest.mark.parametrize("has_had_mail", [False, True])
def test_empty_limited_queue_costs_no_statement(
    idle, make_queue, pool, statements, clock, queues, has_had_mail
):
    make_queue("mail", max_in_flight=3)
    consumer = idle(queues=queues)
    for queue in ["mail", "jobs"] if has_had_mail else ["jobs"]:
        deliver(consumer, pool, queue)
    clock.advance(WATCH_INTERVAL)
    deliver(consumer, pool, "jobs")
    enqueue("jobs", 1)

    with statements() as sent:
        wake(consumer)
        pool.end(pool.running[0])
        wake(consumer)

    assert sent == ["complete_and_claim"] * 2


@pytest.fixture
def watching(idle, make_queue, pool, clock):
    """Make a consumer that guesses, although it serves the empty queue `mail` with limits."""

    def watching(queues=("mail", "jobs"), **options):
        make_queue("mail", **options)
        consumer = idle(queues=queues)
        deliver(consumer, pool, "jobs")
        assert consumer._queues._can_guess
        return consumer

    return watching


@each_order
def test_guess_keeps_the_order_and_limit_of_a_queue_that_was_empty(watching, pool, queues):
    consumer = watching(queues, max_in_flight=1)
    enqueue("jobs", 1)
    enqueue("mail", 2)
    pool.threads = 3

    wake(consumer)

    assert tuple(message.queue for message in pool.running) == queues


def test_group_of_a_limited_queue_continues_without_a_wait(watching, pool, clock):
    consumer = watching(max_in_flight=1, ordering_mode="group_fifo")
    _, second = enqueue("mail", 2, group_id="a")
    wake(consumer)
    clock.advance(WATCH_INTERVAL)
    poll_until_idle(consumer)
    assert consumer._queues._can_guess

    pool.end(pool.running[0])
    assert wake(consumer) == 0
    consumer.poll()

    assert pool.running_ids == [second.pk]

"""On PostgreSQL, an enqueue sends a notification only while a process waits for messages."""

import math
import select
import threading
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import enqueue
from django_mqlite.http.long_polls import Polls
from django_mqlite.store.base.postgresql_locks import LISTENERS
from django_mqlite.transactions.notifier import postgresql as notifier
from django_mqlite.transactions.notifier.postgresql import FAST_POLL, FIRST_PAUSE, MUTE_AFTER
from django_mqlite.transactions.notifier.wakeup import Wakeup
from tests.support.engines import execute
from tests.support.transactions import another_connection
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [
    pytest.mark.postgresql_only("on SQLite, every enqueue notifies"),
    pytest.mark.django_db(transaction=True),
]

HOLDERS = f"""FROM pg_locks WHERE locktype = 'advisory' AND objid = {LISTENERS} AND granted
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"""


def count_holders() -> int:
    return execute(connection, f"SELECT count(*) {HOLDERS}")[0][0]


def notifications_of(action) -> int:
    with CaptureQueriesContext(connection) as captured:
        action()
    return sum(query["sql"].startswith("NOTIFY") for query in captured)


def enqueue_notifies() -> bool:
    return notifications_of(lambda: enqueue("jobs", None)) == 1


@pytest.fixture(autouse=True)
def listener_clock(clock, monkeypatch):
    """Put the listeners on the test's clock, once those of earlier tests have disconnected."""
    start = clock.now_ms()
    time = SimpleNamespace(monotonic=lambda: (clock.now_ms() - start) / 1_000)
    monkeypatch.setattr(notifier, "time", time)
    wait_until(lambda: count_holders() == 0, "earlier listeners to disconnect")


@pytest.fixture
def listen(queue):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(closing(Wakeup("default", **options)))


def read_answer(wakeup: Wakeup) -> None:
    listener = wakeup._notifier
    while listener._awaits_answer:
        assert select.select([listener], [], [], PATIENCE)[0]
        listener.drain()


def stay_busy(wakeup: Wakeup, clock, seconds: float = 2 * MUTE_AFTER) -> None:
    wakeup.wait(0, for_messages=False)
    clock.advance(seconds)
    wakeup.wait(0, for_messages=False)
    read_answer(wakeup)


def become_idle(wakeup: Wakeup) -> None:
    wakeup.wait(0)
    read_answer(wakeup)


def wait_until_dropped(wakeup: Wakeup) -> None:
    def is_dropped():
        wakeup.wait(PATIENCE)
        return wakeup.poll_interval == FAST_POLL

    wait_until(is_dropped, "the listener to be dropped")


def test_enqueue_notifies_only_while_a_listener_is_idle(listen, clock):
    assert not enqueue_notifies()
    first, second = listen(), listen()
    assert enqueue_notifies()

    stay_busy(first, clock)
    assert enqueue_notifies()
    stay_busy(second, clock)
    assert not enqueue_notifies()

    become_idle(first)
    assert enqueue_notifies()
    stay_busy(first, clock)
    assert not enqueue_notifies()


def test_listener_that_is_busy_for_moments_is_not_muted(listen, clock):
    wakeup = listen()

    for _ in range(3):
        stay_busy(wakeup, clock, MUTE_AFTER / 2)
        assert enqueue_notifies()
        become_idle(wakeup)


def test_muted_listener_receives_other_notifications(listen, clock, monkeypatch):
    monkeypatch.setattr(notifier, "_awaited_until", {})
    wakeup = listen()
    stay_busy(wakeup, clock)

    notifier.announce_waiting(connection)

    assert wakeup.wait(PATIENCE, for_messages=False)
    assert notifier.is_awaited(connection)


@pytest.mark.parametrize("was_muted", [False, True], ids=["new", "unmuted"])
def test_waits_double_for_commits_that_send_no_notification(listen, clock, was_muted):
    """A transaction that enqueued before the listener took the lock may still be open."""
    wakeup = listen()
    if was_muted:
        stay_busy(wakeup, clock)
        clock.advance(60)
        become_idle(wakeup)

    assert not wakeup.wait(PATIENCE)
    waits = []
    for _ in range(4):
        waits.append(wakeup._notifier.expect(messages=True))
        clock.advance(waits[-1])

    assert waits == pytest.approx([FIRST_PAUSE * factor for factor in (1, 1, 2, 4)])
    assert wakeup._notifier.expect(messages=False) == math.inf


def test_late_answer_of_the_server_does_not_block_the_listener(listen, clock):
    wakeup = listen()
    stay_busy(wakeup, clock)

    with another_connection() as other:
        other.execute(f"SELECT pg_advisory_lock({LISTENERS})")
        assert not wakeup.wait(PATIENCE)
        wakeup.wait(0, for_messages=False)
        clock.advance(2 * MUTE_AFTER)
        assert not wakeup.wait(0, for_messages=False)
        other.execute(f"SELECT pg_advisory_unlock({LISTENERS})")
    read_answer(wakeup)
    assert enqueue_notifies()

    stay_busy(wakeup, clock)
    assert not enqueue_notifies()


def test_listener_whose_request_fails_is_replaced(listen, clock):
    wakeup = listen()
    stay_busy(wakeup, clock)
    waiting = "FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"

    with another_connection() as other:
        other.execute(f"SELECT pg_advisory_lock({LISTENERS})")
        wakeup.wait(0)
        cancel = f"SELECT pg_cancel_backend(pid) {waiting} AND objid = {LISTENERS}"
        wait_until(lambda: execute(connection, cancel), "the request to wait")
        wait_until_dropped(wakeup)

    wakeup._reopen_at = 0
    wakeup.wait(0)
    assert enqueue_notifies()


def test_muted_listener_that_is_disconnected_listens_again(listen, clock):
    wakeup = listen()
    stay_busy(wakeup, clock)
    pid = wakeup._notifier._connection.info.backend_pid
    execute(connection, f"SELECT pg_terminate_backend({pid})")
    assert select.select([wakeup._notifier], [], [], PATIENCE)[0]

    wait_until_dropped(wakeup)
    wakeup._reopen_at = 0
    wakeup.wait(0)

    assert enqueue_notifies()


def test_process_that_waits_for_results_causes_no_notifications(listen):
    wakeup = listen(results=True)

    become_idle(wakeup)

    assert not enqueue_notifies()
    assert wakeup._notifier.expect(messages=True) == math.inf


def test_broker_causes_notifications_only_while_a_request_waits(queue, clock):
    def is_muted():
        clock.advance(2 * MUTE_AFTER)
        return not enqueue_notifies()

    with closing(Polls("default")) as polls:
        polls.watch()
        wait_until(is_muted, "the idle broker to mute its listener")

        with polls.waiting("other", threading.Event().set):
            polls.watch()
            wait_until(lambda: count_holders() == 1, "the broker to unmute its listener")
            assert enqueue_notifies()


def test_listener_that_breaks_before_it_is_muted_falls_back_to_polling(clock):
    with closing(Wakeup("default")) as wakeup:
        wakeup.wait(0, for_messages=False)
        clock.advance(2 * MUTE_AFTER)
        wakeup._notifier._connection.close()
        assert wakeup.poll_interval > FAST_POLL

        wakeup.wait(PATIENCE, for_messages=False)

        assert wakeup.poll_interval == FAST_POLL


def test_connection_that_cannot_listen_is_closed(monkeypatch):
    opened, connect = [], notifier._connect

    def record(*arguments):
        opened.append(connect(*arguments))
        return opened[-1]

    monkeypatch.setattr(notifier, "_connect", record)
    monkeypatch.setattr(notifier, "REQUEST_NOTIFICATIONS", "SELECT 1 / 0")

    with closing(Wakeup("default")) as wakeup:
        assert ([session.closed for session in opened], wakeup.poll_interval) == ([True], FAST_POLL)

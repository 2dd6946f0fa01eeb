"""The threads that run handlers."""

import threading
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from django_mqlite.models import Message
from django_mqlite.types import Completion
from django_mqlite.worker.running import thread_pool
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.running.thread_pool import ThreadPool
from tests.support.attempts import always
from tests.support.waiting import PATIENCE, wait_until


class NoLoop:
    """An event loop for pools without coroutines."""

    def close(self):
        pass


class Handlers:
    """Handlers that run until the test ends them."""

    def __init__(self):
        self.started = SimpleQueue()
        self.end = threading.Semaphore(0)
        self.finished = SimpleQueue()

    def run(self, message):
        self.started.put((message, threading.current_thread().name))
        self.end.acquire()
        return DeliveryResult(message=message, error=None)

    def on_finished(self):
        self.finished.put(None)

    def finish(self, count=1):
        for _ in range(count):
            self.end.release()
        for _ in range(count):
            self.finished.get(timeout=PATIENCE)


@pytest.fixture
def handlers():
    return Handlers()


@pytest.fixture
def pool(handlers):
    pool = ThreadPool(always(handlers.run), threads=2, on_finished=handlers.on_finished)
    yield pool
    handlers.finish(len(pool.running))
    pool.take_finished()
    pool.close()


def test_pool_runs_each_message_in_its_own_thread(pool, handlers):
    first, second = Message(id=1), Message(id=2)

    pool.start(first)
    pool.start(second)

    ran = dict([handlers.started.get(timeout=PATIENCE), handlers.started.get(timeout=PATIENCE)])
    assert set(ran) == {first, second}
    assert len(set(ran.values())) == 2
    assert pool.running == [first, second]
    assert pool.free == 0


def test_thread_is_free_after_its_result_was_taken(pool, handlers):
    message = Message(id=1)
    pool.start(message)
    handlers.finish()
    assert pool.free == 1

    (finished,) = pool.take_finished()

    assert finished.message is message
    assert pool.free == 2
    assert pool.running == []
    assert pool.take_finished() == []


def test_redelivered_message_gets_its_own_thread(pool, handlers):
    lost, again = Message(id=1), Message(id=1)
    pool.start(lost)

    pool.start(again)
    assert pool.free == 0

    handlers.finish(2)
    assert {id(finished.message) for finished in pool.take_finished()} == {id(lost), id(again)}
    assert pool.free == 2


def test_closed_pool_ends_idle_threads(handlers):
    before = set(threading.enumerate())
    pool = ThreadPool(always(handlers.run), threads=3, on_finished=handlers.on_finished)
    assert [thread.daemon for thread in set(threading.enumerate()) - before] == [True] * 3

    pool.close()

    assert set(threading.enumerate()) <= before


def test_closed_pool_does_not_wait_for_running_handlers(handlers):
    before = set(threading.enumerate())
    pool = ThreadPool(always(handlers.run), threads=2, on_finished=handlers.on_finished)
    pool.start(Message(id=1))
    handlers.started.get(timeout=PATIENCE)

    pool.close()

    assert [message.pk for message in pool.running] == [1]
    handlers.finish()
    wait_until(lambda: set(threading.enumerate()) <= before, "the threads to end")


def test_pool_start_does_not_wait_for_the_import_of_a_task(handlers):
    """Whether a task is a coroutine is known only after its module was imported."""
    threads, imported = [], threading.Event()

    def plan_of(message):
        threads.append(threading.current_thread())
        imported.wait(PATIENCE)
        return always(handlers.run)(message)

    pool = ThreadPool(plan_of, threads=1, on_finished=handlers.on_finished, loop=NoLoop())
    message = Message(id=1)

    pool.start(message)
    assert message.delivery.code.cancel is None
    imported.set()
    handlers.finish()

    pool.take_finished()
    pool.close()
    assert threads
    assert threading.current_thread() not in threads


def test_import_that_raises_ends_the_delivery_and_not_the_thread(handlers):
    def plan_of(message):
        raise KeyboardInterrupt

    pool = ThreadPool(plan_of, threads=1, on_finished=handlers.on_finished, loop=NoLoop())

    for number in (1, 2):
        pool.start(Message(id=number))
        handlers.finished.get(timeout=PATIENCE)
        (finished,) = pool.take_finished()
        assert isinstance(finished.error, KeyboardInterrupt)
    pool.close()


@pytest.mark.parametrize(("ending", "seconds"), [(0, 0), (1, 0.01), (2, 600)])
def test_wait_for_all_ends_with_the_last_handler_or_in_time(handlers, ending, seconds):
    pool = ThreadPool(always(handlers.run), threads=2, on_finished=handlers.on_finished)
    for id in (1, 2):
        pool.start(Message(id=id))
    handlers.finish(min(ending, 1))
    if ending == 2:
        handlers.end.release()

    assert pool.wait_for_all(seconds) == ending

    assert len(pool.take_finished()) == ending
    handlers.finish(2 - ending)  # later ends are reported again
    pool.take_finished()
    pool.close()


def test_wait_for_all_ends_if_its_time_has_passed_before_the_wait(pool):
    """The thread can lose the processor between computing its deadline and waiting."""
    pool.start(Message(id=1))
    waits = threading.Thread(target=lambda: [pool.wait_for_all(1e-9) for _ in range(5_000)])

    waits.start()
    waits.join(PATIENCE)

    assert not waits.is_alive()


def test_no_message_waits_behind_a_handler_that_blocks():
    together = threading.Barrier(4)

    def run(message):
        if message.pk % 2:
            together.wait(PATIENCE)
        return DeliveryResult(message=message, error=None)

    pool = ThreadPool(always(run), threads=8, on_finished=lambda: None)

    for _ in range(200):
        for id in range(8):
            pool.start(Message(id=id))
        wait_until(lambda: pool.wait_for_all(PATIENCE) and pool._have_all_finished, "the handlers")
        assert sorted(result.message.pk for result in pool.take_finished()) == list(range(8))
    pool.close()


@pytest.mark.parametrize("is_closed", [False, True])
def test_thread_that_dies_is_reported_until_the_pool_is_closed(monkeypatch, is_closed):
    go_on, deaths, ended = threading.Event(), [], SimpleQueue()

    def die(message):
        go_on.wait(PATIENCE)
        raise SystemExit

    monkeypatch.setattr(threading, "excepthook", ended.put)
    pool = ThreadPool(
        always(die), threads=1, on_finished=lambda: None, on_thread_died=deaths.append
    )
    pool.start(Message(id=1))
    if is_closed:
        pool.close()

    go_on.set()
    ended.get(timeout=PATIENCE)

    assert [type(error) for error in deaths] == ([] if is_closed else [SystemExit])
    assert pool.take_finished() == []


@pytest.fixture
def idle_pool():
    """A pool with three slots and no threads, so that the test ends the deliveries."""
    wakeups, loop = [], SimpleNamespace(is_blocked=lambda: False, start=lambda *_: None)
    pool = ThreadPool(
        always(print, is_async=True),
        threads=3,
        on_finished=lambda: wakeups.append(None),
        loop=loop,
        in_main_thread=True,
    )
    pool.wakeups, pool.messages = wakeups, [Message(id=id) for id in (1, 2, 3)]
    return pool


def finish(pool, message):
    pool._finish(DeliveryResult(message=message, error=None))
    pool.take_finished()


def test_pool_is_spent_when_the_neighbors_of_a_stuck_handler_end(idle_pool):
    stuck, neighbor, later = idle_pool.messages
    idle_pool.start(stuck)
    idle_pool.start(neighbor)
    idle_pool.give_up(stuck)
    idle_pool.start(later)
    idle_pool.give_up(stuck)
    assert (idle_pool.is_retiring, idle_pool.is_spent) == (True, False)
    assert (idle_pool.awaited, len(idle_pool.wakeups)) == ([neighbor, later], 2)

    finish(idle_pool, neighbor)
    assert (idle_pool.is_retiring, idle_pool.is_spent) == (True, True)

    finish(idle_pool, stuck)
    idle_pool.give_up(stuck)
    assert (idle_pool.is_retiring, idle_pool.is_spent) == (False, False)


@pytest.mark.parametrize(
    ("stuck", "is_blocked", "awaited"), [(0, True, [3]), (0, False, [2, 3]), (2, True, [1, 2])]
)
def test_coroutines_are_not_awaited_while_a_stuck_one_blocks(idle_pool, stuck, is_blocked, awaited):
    for message in idle_pool.messages:
        idle_pool.start(message)
    for message in idle_pool.messages[:2]:
        idle_pool._begin(message)
    idle_pool._loop.is_blocked = lambda: is_blocked

    idle_pool.give_up(idle_pool.messages[stuck])

    assert [message.pk for message in idle_pool.awaited] == awaited


@pytest.mark.parametrize("overruns", [False, True])
def test_only_an_overrun_wakes_the_main_loop(idle_pool, overruns):
    idle_pool.timed_out(message := idle_pool.messages[0], overruns=overruns)

    assert (list(idle_pool.overruns), len(idle_pool.wakeups)) == ([message] * overruns, overruns)


@pytest.mark.parametrize(
    ("querying", "in_transaction", "is_saving"),
    [(0, False, False), (1, False, True), (0, True, True)],
)
def test_pool_is_saving_unless_only_a_stuck_handler_is(
    idle_pool, monkeypatch, querying, in_transaction, is_saving
):
    monkeypatch.setattr(thread_pool, "has_open_transaction", lambda: in_transaction)
    for message, own_queries in zip(idle_pool.messages, (1, 0, querying), strict=True):
        idle_pool.start(message)
        message.delivery.own_queries = own_queries

    idle_pool.give_up(idle_pool.messages[0])

    assert idle_pool.is_saving == is_saving


@pytest.mark.parametrize(
    ("error", "can_open", "is_retiring"),
    [(OSError(), False, True), (OSError(), True, False), (None, False, False)],
)
def test_pool_retires_if_a_failure_leaves_no_descriptors(
    idle_pool, clock, monkeypatch, error, can_open, is_retiring
):
    monkeypatch.setattr(thread_pool, "can_open_files", lambda: can_open)
    idle_pool.prefetch.record_full_claim([], wanted=0)

    for message in idle_pool.messages[:2]:
        idle_pool.start(message)
        idle_pool._finish(DeliveryResult(message=message, error=error))

    assert (idle_pool.is_retiring, len(idle_pool.wakeups)) == (is_retiring, 2 + is_retiring)
    assert (idle_pool.prefetch.seconds_left < 0) == is_retiring


@pytest.mark.parametrize(
    ("stuck", "is_aside", "is_awaited"), [(2, False, True), (3, False, False), (3, True, True)]
)
def test_receivers_are_awaited_while_a_thread_can_run_them(idle_pool, stuck, is_aside, is_awaited):
    idle_pool.signals.keep_slot(Message())
    idle_pool._in_reports |= {1} if is_aside else set()
    for message in idle_pool.messages:
        idle_pool.start(message)

    for message in idle_pool.messages[:stuck]:
        idle_pool.give_up(message)

    assert (idle_pool.has_receivers, idle_pool.free) == (is_awaited, 0)


@pytest.mark.parametrize(
    ("is_committed", "returned", "is_logged"),
    [(True, Completion(), False), (True, None, True), (False, Completion(), True)],
)
def test_error_after_a_settle_is_logged_unless_it_is_stored(
    idle_pool, caplog, is_committed, returned, is_logged
):
    idle_pool.start(message := Message(id=1, state="completed"))
    if is_committed:
        message.delivery.mark_settled()

    idle_pool._finish(DeliveryResult(message=message, error=KeyError(), returned=returned))

    assert ("after its attempt had ended" in caplog.text) == is_logged


@pytest.mark.parametrize(("size", "calls"), [(2**22 - 1, []), (2**22, [2**22])])
def test_large_body_makes_the_process_return_its_memory(idle_pool, monkeypatch, size, calls):
    seen = []
    monkeypatch.setattr(thread_pool, "system", SimpleNamespace(release_freed_blocks=seen.append))

    idle_pool.start(Message(id=1, body=bytes(size)))

    assert seen == calls


def test_each_start_wakes_the_renewer_and_each_wait_starts_afresh(idle_pool):
    for _ in range(2):
        idle_pool._all_finished.put(None)  # after an earlier wait
    idle_pool.start(idle_pool.messages[0])

    idle_pool.wait_for_all(0)

    assert (idle_pool.busy.is_set(), idle_pool._all_finished.empty()) == (True, True)

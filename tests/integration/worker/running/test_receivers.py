"""A slot is busy until the receivers of its message have returned."""

from queue import SimpleQueue
from threading import Event, current_thread
from types import SimpleNamespace

import pytest

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.signals import message_dead_lettered
from django_mqlite.task_backend import runner
from django_mqlite.worker.claiming.pending_settles import PendingSettles
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.running import receivers
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.running.thread_pool import ThreadPool
from tests.support.attempts import always, run_attempt
from tests.support.operations import claim_one
from tests.support.steps import plain_task, run_handler
from tests.support.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.rule("10.13")


@pytest.fixture
def worker(queue, clock):
    """A pool of one slot. Its receivers, and the handler of "long", wait for `go_on`."""
    received, go_on = SimpleQueue(), Event()

    def receive(messages):
        received.put(messages)
        go_on.wait(PATIENCE)

    def run(message):
        if message.data == "observed":
            message.delivery.ending.signal_with(receive)
        elif message.data == "long":
            received.put("started")
            go_on.wait(PATIENCE)
        return DeliveryResult(message, KeyError() if message.data == "fails" else None)

    def finish(message):
        pool.start(message)
        wait_until(lambda: settles.collect() or settles.ready, "the handler to end")

    pool = ThreadPool(always(run), threads=1, on_finished=list)
    options = WorkerOptions(using="default", queues=("jobs",))
    settles = PendingSettles(options, pool, handlers={}, observer=None, on_retry=list)
    yield SimpleNamespace(pool=pool, settles=settles, finish=finish, received=received, go_on=go_on)
    go_on.set()
    wait_until(lambda: settles.collect() or not pool.is_busy, "the pool to be idle")
    pool.close()


def claimed(body):
    Message.objects.enqueue("jobs", body)
    return Message.objects.claim("jobs")[0]


def test_slot_is_busy_from_the_end_of_the_handler_until_its_receivers_return(worker):
    worker.finish(message := claimed("observed"))
    assert (worker.pool.free, worker.received.empty()) == (0, True)
    assert message.delivery.ending.on_completed is None  # or the settle would call it too

    worker.settles.write()
    assert worker.received.get(timeout=PATIENCE) == [message]
    assert (worker.pool.free, worker.pool.by_process) == (0, [[message]])

    worker.go_on.set()
    wait_until(lambda: worker.pool.free == 1, "the slot")


def test_slot_without_receivers_is_free_before_the_settle(worker):
    worker.finish(claimed("plain"))

    assert worker.pool.free == 1


@pytest.mark.parametrize(("body", "seconds"), [("fails", 0), ("observed", 3_600)])
def test_retry_or_lost_lease_frees_the_slot_without_a_signal(worker, clock, body, seconds):
    worker.finish(claimed(body))
    clock.advance(seconds)

    worker.settles.write()

    assert (worker.pool.free, worker.received.empty()) == (1, True)


@pytest.mark.parametrize("successor", ["prefetched", "claimed while the settle is postponed"])
def test_signal_does_not_wait_for_the_message_that_has_its_slot(worker, successor):
    message, long = claimed("observed"), claimed("long")
    if successor == "prefetched":
        worker.pool.prefetch.record_full_claim([long], wanted=1)
        worker.finish(message)
    else:
        worker.finish(message)
        worker.settles._record(worker.settles.ready[0], is_held=None)
        assert worker.pool.free == 1
        worker.pool.start(long)
    assert worker.received.get(timeout=PATIENCE) == "started"

    worker.settles.write()
    worker.pool.send_stranded_signals()

    assert worker.received.get(timeout=PATIENCE / 2) == [message]


def test_dead_letter_is_reported_once_in_a_handler_thread(transactional_db, queue, request):
    def fail(message):
        raise Reject("Shut", "for good")

    def receive(reason, description, **_):
        reports.append((reason, description, current_thread().name))

    reports = []
    message_dead_lettered.connect(receive)
    request.addfinalizer(lambda: message_dead_lettered.disconnect(receive))
    Message.objects.enqueue("jobs", None)

    run_handler(fail)

    assert reports == [("Shut", "for good", "mqlite-handler-0")]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_observed", [False, True])
def test_finished_task_keeps_its_slot_only_for_a_receiver(queue, monkeypatch, is_observed):
    plain_task.using(queue_name="jobs").enqueue()
    monkeypatch.setattr("tests.support.steps.steps", list)
    monkeypatch.setattr(runner, "is_observed", lambda name: is_observed and name == "task_finished")

    assert run_attempt(claim_one("jobs")).may_have_receivers == is_observed


def test_stranded_signals_get_one_thread_at_a_time(monkeypatch):
    signals, threads = receivers.SignalQueue("default", list, print), []
    monkeypatch.setattr(receivers, "send_aside", lambda using, send, seconds: threads.append(send))

    for _ in range(2):
        signals.unsent.append(SimpleNamespace(send=list, message=None))
        signals.send_aside(print, 0)
        signals.send_aside(print, 0)
        threads.pop()()
        signals.send_aside(print, 0)

        assert (threads, len(signals.unsent)) == ([], 0)

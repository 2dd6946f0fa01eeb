"""The main process accounts for the slots and the messages of its children."""

import pickle
from contextlib import ExitStack
from functools import partial

import pytest
from django.db.models.signals import post_init

from django_mqlite.models import Message, Queue
from django_mqlite.signals import message_dead_lettered
from django_mqlite.types import Completion, Rejection
from django_mqlite.worker.processes import protocol, supervisor
from django_mqlite.worker.processes.child import Child
from tests.support.operations import claim_ids, row_of, state_of

from .fake_children import Worker

COMPLETED = pickle.dumps((Completion(), None))


@pytest.fixture
def make_worker(queue, monkeypatch):
    monkeypatch.setattr(Child, "kill_orphans", lambda child: None)
    Message.objects.enqueue_many("jobs", range(3))
    with ExitStack() as stack:
        yield partial(Worker, monkeypatch, stack, children=1, threads=1)


@pytest.fixture
def worker(make_worker):
    return make_worker()


def start(worker):
    message = worker.claim()
    worker.report(0, protocol.Started(message.claimed_token))
    return message


def end(worker, message, outcome=COMPLETED, *, has_receivers=False):
    token, summary = message.claimed_token, message.delivery.summary()
    worker.report(
        0, protocol.Ended(token, outcome, None, False, 0, "locked", summary, has_receivers)
    )


def orders(worker, kind):
    """Return the orders of this kind that the child has received since the last call."""
    worker.pool.supervisor.children[0].channel.send("end")
    received = []
    while "end" not in received:
        received += worker.channels[0].receive()
    return [order for order in received if isinstance(order, kind)]


def started_ids(worker):
    return [order.message["id"] for order in orders(worker, protocol.Start)]


def test_slot_is_busy_until_the_receivers_return(worker):
    message = start(worker)
    end(worker, message, has_receivers=True)
    worker.wait(3, responsive=[0])
    assert (state_of(message), worker.pool.free) == ("gone", 0)

    worker.report(0, protocol.SignalsSent(message.claimed_token))

    assert worker.pool.free == 1


def test_waiting_message_gets_the_next_free_slot(worker):
    first, second = start(worker), worker.claim()
    assert started_ids(worker) == [first.pk]

    end(worker, first)
    worker.wait(0)

    assert started_ids(worker) == [second.pk]


def test_slot_is_lent_only_while_the_settle_is_postponed(worker):
    first, second = start(worker), worker.claim()
    end(worker, first, has_receivers=True)
    worker.settles.collect()
    assert started_ids(worker) == [first.pk]

    worker.pool.lend_slot(first)
    assert started_ids(worker) == [second.pk]
    worker.report(0, protocol.Started(second.claimed_token))
    end(worker, second)
    worker.wait(0)

    assert worker.pool.free == 0
    worker.report(0, protocol.SignalsSent(first.claimed_token))
    assert worker.pool.free == 1


@pytest.mark.parametrize(
    ("has_started", "killed", "attempts"),
    [(False, "", 0), (True, "", 1), (False, supervisor.DISCONNECTED, 1)],
    ids=["not started", "started", "report may be lost"],
)
def test_death_before_the_start_refunds_the_attempt_and_token(
    worker, has_started, killed, attempts
):
    Queue.objects.configure("jobs", rate="2/h")
    message = start(worker) if has_started else worker.claim()
    (child,) = worker.pool.supervisor.children

    child.process.exitcode, child.killed = -9, killed
    worker.wait(1)

    assert state_of(message) != "locked"
    assert row_of(message)["delivery_count"] == attempts
    assert len(claim_ids("jobs")) == 2 - attempts


def test_message_for_a_dead_child_goes_to_another(make_worker, monkeypatch):
    worker = make_worker(children=2)
    dead, alive = worker.pool.supervisor.children
    monkeypatch.setattr(dead.channel, "send", lambda order: False)

    message = worker.claim()

    assert (dead.load, alive.load, worker.pool.free) == ([], [message], 0)


@pytest.mark.parametrize("reason", ["shutdown", "lost lease"])
def test_waiting_message_is_given_back_without_an_attempt(worker, reason):
    first, second = start(worker), worker.claim()

    if reason == "shutdown":
        worker.shutdown.request()
    else:
        worker.pool.end_lease(second, discarded=False)
    end(worker, first)
    worker.wait(1)
    worker.wait(0)

    assert started_ids(worker) == [first.pk]
    assert (state_of(second), row_of(second)["delivery_count"]) == ("active", 0)


def test_unreadable_outcome_fails_only_its_delivery(make_worker):
    worker = make_worker(threads=2)
    first, second = start(worker), start(worker)

    end(worker, first, b"not a pickle")
    end(worker, second)
    worker.wait(0)

    assert "UnpicklingError" in str(row_of(first)["errors"])
    assert (state_of(first), state_of(second), worker.pool.free) == ("scheduled", "gone", 2)


def test_unreadable_message_fails_without_reaching_a_child(worker):
    def fail(**_):
        raise LookupError("in a receiver")

    post_init.connect(fail, sender=Message)
    try:
        _, (message,) = Message.objects.settle_and_claim([], ["jobs"], limit=1, worker="worker")
    finally:
        post_init.disconnect(fail, sender=Message)

    worker.pool.start(message)
    worker.wait(0)

    assert (started_ids(worker), state_of(message)) == ([], "scheduled")
    assert "in a receiver" in str(row_of(message)["errors"])


@pytest.mark.parametrize(
    ("outcome", "expected"),
    [(pickle.dumps(Completion()), (True, "gone")), (b"not a pickle", (False, "locked"))],
    ids=["readable", "unreadable"],
)
def test_child_learns_whether_its_completion_was_committed(worker, outcome, expected):
    message = start(worker)

    worker.report(0, protocol.Commit(message.claimed_token, outcome))
    worker.wait(0)

    (answer,) = orders(worker, protocol.Written)
    assert (answer.is_committed, state_of(message)) == expected
    assert worker.pool.free == 0


def test_report_after_the_end_of_a_delivery_is_ignored(worker):
    message = start(worker)
    end(worker, message)
    worker.wait(0)

    worker.report(0, protocol.Deadline(message.claimed_token, 1, 1))

    assert worker.pool.free == 1


@pytest.mark.parametrize("child", ["running", "leaving", "gone"])
def test_dead_letter_is_reported_by_its_child_or_else_here(transactional_db, worker, child):
    message, reasons = start(worker), []
    rejection = Rejection(reason="Shut", description="for good")
    end(worker, message, pickle.dumps((rejection, None)), has_receivers=True)
    if child == "leaving":
        worker.report(0, protocol.Leaving())
    if child == "gone":
        worker.pool.supervisor.children[0].channel.send = lambda order: False

    def receive(reason, **_):
        reasons.append(reason)

    message_dead_lettered.connect(receive)
    try:
        worker.wait(0)
    finally:
        message_dead_lettered.disconnect(receive)

    assert reasons == ([] if child == "running" else ["Shut"])
    if child != "gone":
        (answer,) = orders(worker, protocol.Written)
        assert answer.dead_letter == (None if reasons else ("Shut", "for good"))


def test_threads_of_a_queue_are_counted_in_each_child(make_worker):
    worker = make_worker(children=2, threads=3, queue_threads={"jobs": 2})
    Message.objects.enqueue_many("jobs", range(2))

    *placed, _ = (worker.claim() for _ in range(5))

    assert worker.pool.by_process == [placed[::2], placed[1::2]]


def test_child_gets_an_answer_if_its_message_was_settled_meanwhile(worker):
    message = start(worker)
    end(worker, message, has_receivers=True)

    message.complete()
    worker.wait(0)

    assert [answer.is_committed for answer in orders(worker, protocol.Written)] == [False]

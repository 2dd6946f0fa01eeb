"""The main process accounts for the slots and the messages of its children."""

import pickle
from contextlib import ExitStack
from functools import partial
from queue import SimpleQueue

import pytest
from django.db.models.signals import post_init

from django_mqlite import Retry
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.signals import message_dead_lettered
from django_mqlite.timing import monotonic_ms
from django_mqlite.types import Abandonment, Completion, Rejection
from django_mqlite.utils.error_text import describe_error
from django_mqlite.utils.tracebacks import Place
from django_mqlite.worker.claiming import pending_settles
from django_mqlite.worker.claiming.poison_messages import DEATHS
from django_mqlite.worker.processes import protocol, supervisor
from django_mqlite.worker.processes.child import Child
from tests.support.operations import claim_ids, overwrite, row_of, state_of
from tests.support.waiting import wait_until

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


def test_slot_is_busy_until_the_receivers_return(make_worker):
    worker = make_worker(children=2)
    message = start(worker)
    end(worker, message, has_receivers=True)
    worker.wait(3, responsive=[0, 1])
    assert (state_of(message), worker.pool.free) == ("gone", 1)
    assert (worker.pool.in_receivers(), worker.pool.is_busy) == ([message], True)
    worker.wakeups.clear()

    worker.report(0, protocol.SignalsSent(message.claimed_token))

    assert (worker.pool.free, worker.pool.is_busy) == (2, False)
    assert (worker.pool.may_have_enqueued, worker.wakeups) == (True, [worker.now])


def test_waiting_message_gets_the_next_free_slot(worker):
    first = start(worker)
    assert not worker.was_supervisor_woken()
    second = worker.claim()
    assert (started_ids(worker), worker.pool.free) == ([first.pk], 0)
    assert worker.was_supervisor_woken()  # it may have to start a child

    end(worker, first)
    worker.wait(0)

    assert (started_ids(worker), worker.was_supervisor_woken()) == ([second.pk], False)


def test_end_in_a_retiring_child_wakes_the_supervisor(worker):
    message = start(worker)
    worker.report(0, protocol.Retiring(is_stuck=False))
    end(worker, message)
    worker.was_supervisor_woken()

    worker.pool.take_finished()

    assert worker.was_supervisor_woken()


def test_large_order_is_sent_in_parts_by_the_supervisor(worker):
    Message.objects.enqueue("jobs", bytes(1_000_000), priority=1)
    message, received, parent = worker.claim(), [], worker.pool.supervisor
    assert worker.was_supervisor_woken()

    parent.poll()
    while len(received) < 2:
        received += worker.channels[0].receive()
        parent._read(0)

    assert (received[1].message["body"], parent._selector.select(0)) == (message.body, [])


@pytest.mark.parametrize("is_lent", [False, True])
def test_receivers_of_a_retiring_child_are_awaited(worker, is_lent):
    end(worker, message := start(worker), has_receivers=True)
    worker.report(0, protocol.Retiring(is_stuck=False))

    if is_lent:
        worker.pool.lend_slot(message)

    assert worker.pool.in_receivers() == ([] if is_lent else [message])
    assert worker.pool.has_receivers != is_lent


def test_receivers_use_up_the_threads_of_their_queue(make_worker):
    worker = make_worker(threads=3, queue_threads={"jobs": 1})
    end(worker, first := start(worker), has_receivers=True)
    worker.wait(0)
    assert worker.pool.by_process == [[first]]

    worker.claim()

    assert started_ids(worker) == [first.pk]


@pytest.mark.parametrize(
    ("threads", "has_prefetched", "wakes"), [(1, True, False), (2, True, True), (1, False, True)]
)
def test_end_of_receivers_does_not_split_a_batch(make_worker, threads, has_prefetched, wakes):
    worker = make_worker(threads=threads)
    (child,), _ = worker.pool.supervisor.children, start(worker)
    child.receivers["token"] = Message()
    worker.pool.prefetch.messages += [Message()] * has_prefetched
    worker.wakeups.clear()

    worker.report(0, protocol.SignalsSent("token"))

    assert bool(worker.wakeups) == wakes


def test_lost_lease_gives_back_only_its_waiting_message(worker):
    first, second, third = start(worker), worker.claim(), worker.claim()

    for _ in range(2):
        worker.pool.end_lease(second, discarded=False)
    end(worker, first)
    worker.wait(0)

    assert (started_ids(worker), worker.pool.running) == ([first.pk, third.pk], [third])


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
    Queue.objects.configure("jobs", rate="2/9h")
    message = start(worker) if has_started else worker.claim()
    (child,) = worker.pool.supervisor.children

    child.process.exitcode, child.killed = -9, killed
    worker.wait(1)

    assert state_of(message) == ("active" if attempts else "scheduled")
    assert not killed or killed in str(row_of(message)["errors"])
    assert (row_of(message)["delivery_count"], message.delivery.has_ended) == (attempts, True)
    assert sum(len(death.runs) for death in worker.pool.supervisor.deaths) == has_started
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
    assert second.delivery.has_ended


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
        _, (message,) = settle_and_claim("default", [], ["jobs"], limit=1, worker="worker")
    finally:
        post_init.disconnect(fail, sender=Message)

    worker.pool.start(message)
    worker.wait(0)

    assert (started_ids(worker), state_of(message)) == ([], "scheduled")
    assert message.delivery.has_ended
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
    assert answer == protocol.Written(
        message.claimed_token, expected[0], message.state, message.finished_at, dead_letter=None
    )
    assert (worker.pool.free, message.delivery.has_ended) == (0, False)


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

    def receive(reason, using, **_):
        reasons.append((reason, using))

    message_dead_lettered.connect(receive)
    try:
        worker.wait(0)
    finally:
        message_dead_lettered.disconnect(receive)

    assert reasons == ([] if child == "running" else [("Shut", "default")])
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


def test_orders_name_their_delivery_and_its_times(worker):
    Message.objects.enqueue("jobs", bytes(1_000), priority=1)
    message = worker.claim()

    for discarded in (False, True):
        worker.pool.end_lease(message, discarded=discarded)

    first, *ends = orders(worker, protocol.Start | protocol.EndLease)
    assert (first.start_by, first.clock_offset_ms) == (worker.now + 1 + 0.0001, 0)
    assert ends == [(message.lock_token, False), (message.lock_token, True)]
    assert message.delivery.claim.is_lost


def test_attribute_that_cannot_be_pickled_stays_behind(worker):
    (message,) = Message.objects.claim("jobs")
    message.tracker = lambda: None

    worker.pool.start(message)

    assert started_ids(worker) == [message.pk]


@pytest.mark.parametrize("overruns", [False, True])
def test_only_an_overrun_fails_before_its_code_has_stopped(worker, clock, overruns):
    message, stack = start(worker), [Place("shop", "shop.py", "hang", 7)]
    worker.report(0, protocol.Deadline(message.claimed_token, monotonic_ms() + 2_000, 3_000))
    clock.advance(8)
    worker.wakeups.clear()

    worker.report(0, protocol.TimedOut(message.claimed_token, stack, overruns))
    worker.wait(0)

    errors = str(row_of(message)["errors"])
    assert {"timeout, 3 s" in errors, "in hang" in errors, bool(worker.wakeups)} == {overruns}


@pytest.mark.parametrize("is_requested", [False, True])
def test_settlement_has_the_facts_of_the_report(worker, is_requested):
    message, details = start(worker), describe_error(KeyError("sku"))
    summary = message.delivery.summary()._replace(retry_cause="KeyError")
    facts = (pickle.dumps((Abandonment(delay_ms=5), print)), details, is_requested, 77, "locked")

    worker.report(0, protocol.Ended(message.claimed_token, *facts, summary, False))

    (ended,), ending = worker.pool.take_finished(), message.delivery.ending
    assert (ended.outcome.delay_ms, ended.details, ended.ended_ms) == (5, details, 77)
    assert isinstance(ended.error, Retry) if is_requested else ended.error == details.short
    assert (ending.retry_cause, ending.follow_up, message.delivery.has_ended) == (
        "KeyError",
        print,
        True,
    )


def test_own_settle_of_a_child_only_wakes_the_callers(worker, monkeypatch):
    message, notified = start(worker), []
    monkeypatch.setattr(pending_settles, "notify_results_after_commit", notified.append)
    facts = (None, None, False, 0, "deferred", message.delivery.summary(), False)

    worker.report(0, protocol.Ended(message.claimed_token, *facts))
    worker.wait(0)
    worker.wait(0)

    assert (message.state, message.delivery.is_settled) == ("deferred", True)
    assert (state_of(message), len(notified), worker.pool.free) == ("locked", 1, 1)


@pytest.mark.parametrize(
    ("options", "event", "is_passed"),
    [
        ({}, "", True),
        ({}, "receivers", True),
        ({"in_main_thread": True}, "", True),
        ({"in_main_thread": True}, "receivers", False),
        ({"max_messages": 1}, "", False),
        ({}, "retiring", False),
        ({}, "overdue", False),
    ],
)
def test_slot_passes_to_a_prefetched_message_if_it_is_usable(
    make_worker, options, event, is_passed
):
    worker = make_worker(**options)
    first, (second,) = start(worker), Message.objects.claim("jobs")
    worker.pool.prefetch.record_full_claim([second], wanted=1)
    if event == "retiring":
        worker.report(0, protocol.Retiring(is_stuck=False))
    if event == "overdue":
        worker.pool.prefetch.expire()

    end(worker, first, has_receivers=event == "receivers")

    assert worker.pool.supervisor.children[0].load == [second if is_passed else first]
    assert started_ids(worker) == [first.pk, *[second.pk] * is_passed]
    assert [ended.message.delivery.has_ended for ended in worker.pool.take_finished()] == [True]


@pytest.mark.parametrize(("threads", "index"), [(1, 0), (2, 1)])
def test_message_runs_alone_after_two_crashes(make_worker, threads, index):
    worker = make_worker(threads=threads)
    overwrite(Message.objects.all(), delivery_count=2, errors=[{"class": DEATHS[0]}] * 2)

    message = worker.claim()
    worker.wait(2 * index, responsive=[0])
    worker.report(index, protocol.Ready())

    last = worker.pool.supervisor.children[-1]
    assert (last.index, last.load, last.is_retiring) == (index, [message], index == 1)
    assert (worker.pool.free, worker.pool.by_process) == (threads - 1, [[message]])
    assert worker.pool.waiting_poison_candidates == 0


def test_each_poison_candidate_gets_a_child_that_takes_nothing_else(make_worker):
    worker = make_worker(threads=4)
    overwrite(Message.objects.all(), delivery_count=2, errors=[{"class": DEATHS[0]}] * 2)
    messages = [worker.claim() for _ in range(2)]
    worker.wait(1, responsive=[0])
    worker.pool.end_lease(messages.pop(), discarded=True)

    for index in (1, 2):
        worker.report(index, protocol.Ready())

    children = worker.pool.supervisor.children
    assert [(child.load, child.free) for child in children] == [([], 4), (messages, 0), ([], 1)]
    assert (worker.pool.free, len(worker.pool.by_process)) == (3, 1)


@pytest.mark.parametrize("fault", ["unreadable", "dead child"])
def test_prefetched_message_that_cannot_be_passed_on_is_not_lost(make_worker, fault):
    worker = make_worker(children=2)
    first, (second,) = start(worker), Message.objects.claim("jobs")
    worker.pool.prefetch.record_full_claim([second], wanted=1)
    dead, alive = worker.pool.supervisor.children
    if fault == "unreadable":
        second.delivery.claim.read_error = LookupError()
    else:
        dead.channel.send = lambda order: False

    end(worker, first)
    worker.wait(0)

    expected = ("scheduled", []) if fault == "unreadable" else ("locked", [second])
    assert (state_of(second), alive.load, dead.load) == (*expected, [])


def test_last_crash_is_reported_in_the_main_process(transactional_db, worker):
    Queue.objects.configure("jobs", max_attempts=1)
    message, reports = start(worker), SimpleQueue()
    worker.pool.supervisor.children[0].process.exitcode = -9

    def receive(using, **_):
        reports.put(using)

    message_dead_lettered.connect(receive)
    try:
        worker.wait(1)
        wait_until(lambda: not worker.pool.has_receivers, "the receivers")
    finally:
        message_dead_lettered.disconnect(receive)

    assert (state_of(message), reports.get_nowait()) == ("dead_lettered", "default")
    assert (reports.empty(), worker.pool.may_have_enqueued) == (True, True)


def test_stacks_are_those_of_running_messages_in_any_child(make_worker):
    worker = make_worker(children=2)
    first, second = (worker.claim().lease_fingerprint for _ in range(2))
    worker.report(1, protocol.Retiring(is_stuck=True))

    worker.report(0, protocol.Heartbeat({"slow": [first, "ended"], "old": ["ended"]}))
    worker.report(1, protocol.Heartbeat({"slow": [second]}))

    assert worker.pool.stacks() == {"slow": [first, second]}


@pytest.mark.parametrize(
    ("loads", "silent", "chosen"),
    [((0, 0), None, 0), ((2, 1), None, 1), ((1, 2), None, 0), ((0, 2), 0, 1), ((2, 0), 1, 0)],
)
def test_least_busy_responsive_child_gets_the_message(make_worker, loads, silent, chosen):
    worker = make_worker(children=2, threads=3)
    children = worker.pool.supervisor.children
    for child, load in zip(children, loads, strict=True):
        child.receivers = dict.fromkeys(range(load))
        child.heard_at -= 2 * (child.index == silent)

    worker.claim()

    assert [child.index for child in children if child.messages] == [chosen]


def test_lost_lease_of_a_finished_message_ends_nothing(worker):
    message = start(worker)
    end(worker, message)
    worker.wait(0)

    worker.pool.end_lease(message, discarded=False)

    assert worker.pool.take_finished() == []

"""A message that a child is late to start is taken back only if that can help it."""

import pickle
from contextlib import ExitStack

import pytest

from django_mqlite.models import Message
from django_mqlite.types import Completion
from django_mqlite.worker.processes import channel, child, protocol

from .fake_children import Worker
from .test_process_pool import orders

pytestmark = pytest.mark.rule("10.13")


@pytest.fixture
def worker(queue, monkeypatch):
    Message.objects.enqueue_many("jobs", range(3))
    with ExitStack() as stack:
        yield Worker(monkeypatch, stack)


@pytest.mark.parametrize(
    ("seconds", "responsive", "expected"),
    [
        pytest.param(1, [1], [False], id="on time"),
        pytest.param(4, [], [False], id="all children are slow"),
        pytest.param(2, [1], [True, False], id="a busy child responds"),
        pytest.param(5, [], [True, False], id="only another worker could help"),
        pytest.param(30, [], [True, True], id="long silence"),
    ],
)
def test_message_is_taken_back_once_if_that_may_help(worker, seconds, responsive, expected):
    worker.occupy_children()

    for is_taken_back in expected:
        message = worker.claim()
        worker.wait(seconds, responsive=responsive)

        assert worker.is_taken_back(message) == is_taken_back


@pytest.mark.parametrize("reason", ["idle child", "stopped"])
def test_message_is_taken_back_whenever_that_certainly_helps(worker, monkeypatch, reason):
    monkeypatch.setattr(child.Child, "is_stopped", reason == "stopped")

    for _ in range(2):
        message = worker.claim()
        worker.wait(2, responsive=[1] if reason == "idle child" else [])

        assert worker.is_taken_back(message)


def test_late_message_is_taken_back_at_shutdown(worker):
    message = worker.claim()
    worker.shutdown.request()

    worker.wait(2)

    assert worker.is_taken_back(message)


@pytest.mark.parametrize("responsive", [[], [1]], ids=["runs", "taken back"])
def test_late_child_retires_only_if_it_runs_its_last_message(worker, responsive):
    first, _ = worker.pool.supervisor.children
    first.messages_left = 1
    message = worker.claim()

    worker.wait(2, responsive=responsive)

    assert worker.is_taken_back(message) == bool(responsive)
    assert (first.is_retiring, first.messages_left) == (not responsive, len(responsive))


@pytest.mark.parametrize("is_stopped", [False, True], ids=["hung", "frozen"])
def test_silent_child_with_receivers_has_its_lock_duration(worker, monkeypatch, is_stopped):
    kills = []
    monkeypatch.setattr(child.Child, "kill", lambda *_: kills.append(worker.now))
    monkeypatch.setattr(child.Child, "is_stopped", is_stopped)
    (message,) = Message.objects.claim("jobs", lock_duration=45)
    worker.pool.start(message)
    token, outcome = message.claimed_token, pickle.dumps((Completion(), None))
    worker.report(0, protocol.Started(token))
    summary = message.delivery.summary()
    worker.report(0, protocol.Ended(token, outcome, None, False, 0, "locked", summary, True))

    worker.wait(45, responsive=[1])

    assert kills == [worker.now]


def test_message_is_not_taken_back_for_a_child_without_a_free_slot(worker):
    Message.objects.enqueue("jobs", None)
    worker.occupy_children()
    message = worker.claim()
    worker.report(1, protocol.Started(worker.claim().claimed_token))

    worker.wait(2, responsive=[1])

    assert not worker.is_taken_back(message)


def test_start_behind_other_unread_reports_prevents_a_take_back(worker, monkeypatch):
    message = worker.claim()
    worker.wait(1, responsive=[1])
    worker.now += 0.25
    monkeypatch.setattr(channel, "READ_SIZE", 16)
    worker.channels[0].post(protocol.Heartbeat({}), protocol.Started(message.claimed_token))

    worker.pool.supervisor.poll()
    worker.wait(0)

    assert Message.objects.get(pk=message.pk).state == "locked"


def test_child_loses_a_message_whose_take_back_is_not_written_yet(worker):
    message = worker.claim()
    worker.wait(1, responsive=[1])
    worker.now += 0.25
    worker.pool.supervisor.poll()

    worker.report(0, protocol.Late(message.claimed_token))

    assert orders(worker, protocol.MayStart) == [(message.claimed_token, None)]


def test_child_with_no_other_slot_loses_its_message_to_an_idle_one(worker):
    worker.pool.supervisor.children[0].messages_left = 1

    for _ in range(2):
        message = worker.claim()
        worker.wait(2, responsive=[1])

        assert worker.is_taken_back(message)


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("late child retires", [True]),
        ("other child retires", [False]),
        ("receivers", [True, False]),
    ],
)
def test_only_an_accepting_child_without_receivers_is_idle(worker, event, expected):
    late, other = worker.pool.supervisor.children
    other.receivers = {"token": Message()} if event == "receivers" else {}

    for is_taken_back in expected:
        message = worker.claim()
        late.is_retiring, other.is_retiring = event.startswith("late"), event.startswith("other")
        worker.wait(2, responsive=[1])

        assert worker.is_taken_back(message) == is_taken_back


def test_silence_counts_between_two_checks(worker):
    worker.occupy_children()
    worker.now += 0.5
    message = worker.claim()
    worker.pool.supervisor.poll()

    worker.wait(5)

    assert worker.is_taken_back(message)

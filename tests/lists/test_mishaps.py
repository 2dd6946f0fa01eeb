"""A list loses leases, replies or its database. Its other calls must not suffer from that."""

import logging
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import Group
from django.db import connections
from django.tasks.signals import task_finished

from django_mqlite import handler, handlers
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import restoring_states
from django_mqlite.queue.delivery.state import Timer
from django_mqlite.store import for_connection
from django_mqlite.worker.claiming import pending_settles
from django_mqlite.worker.running.lease_renewal import LeaseRenewer
from django_mqlite.worker.running.watcher import Watcher
from tests.support.operations import activate, claim_as_worker, outage
from tests.support.transactions import another_connection

from .support import enqueue, failing_for, run_until_idle, statuses

DONE = "SUCCESSFUL"


@pytest.fixture
def finished():
    """The items for which task_finished was sent."""
    items = []

    def receive(task_result, **kwargs):
        items.extend(task_result.args)

    task_finished.connect(receive)
    yield items
    task_finished.disconnect(receive)


@pytest.fixture
def start_handler(start_worker, queue, monkeypatch):
    """Start a worker that has claimed three messages for a handler with a size."""
    monkeypatch.setattr(handlers, "_handlers", {})

    def start(function, **options):
        handler("jobs", size=3, **options)(function)
        for number in range(3):
            Message.objects.enqueue("jobs", {"number": number})
        return start_worker("jobs", handlers=handlers._handlers)

    return start


def write(items):
    Group.objects.bulk_create(Group(name=item) for item in items)


def written():
    return sorted(map(int, Group.objects.values_list("name", flat=True)))


def column(name):
    return list(Message.unscoped.order_by("pk").values_list(name, flat=True))


def cancellation_leases():
    return list(for_connection(connections["default"]).cancellations.stored())


def release(result):
    message = Message.objects.get(message_id=result.id)
    assert Message.objects.release(message.pk, seen=message.lease_fingerprint)


def retry_records(caplog):
    texts = ("will be retried", "will be delivered again")
    return [record for record in caplog.records if any(text in record.message for text in texts)]


# Discards and releases


@pytest.mark.parametrize("atomic", [False, True], ids=["plain", "atomic"])
@pytest.mark.parametrize("case", [(0, False), (0, True), (2, False), (2, True)], ids=str)
def test_discarded_call_costs_the_others_nothing(
    define, lists, start_worker, clock, finished, atomic, case
):
    item, is_noticed = case
    results = enqueue(index := define(write, atomic=atomic), range(3))
    worker, others = start_worker(index.queue_name), [n for n in range(3) if n != item]

    results.pop(item).discard()
    if is_noticed:
        LeaseRenewer("default", worker.pool).poll()
    worker.step()
    clock.advance(1)
    activate()
    run_until_idle(worker)

    assert lists == [[0, 1, 2], others][: 1 + atomic]
    assert (statuses(results), [result.attempts for result in results]) == ([DONE] * 2, [1, 1])
    assert written() == (others if atomic else [0, 1, 2])
    assert finished == [item, *others]
    assert cancellation_leases() == []


@pytest.mark.parametrize("item", [0, 2])
def test_released_call_of_an_atomic_list_is_written_once(define, start_worker, clock, item):
    results = enqueue(index := define(write, atomic=True), range(3))
    worker = start_worker(index.queue_name)

    release(results[item])
    worker.step()
    clock.advance(1)
    activate()
    run_until_idle(worker)

    assert (statuses(results), written()) == ([DONE] * 3, [0, 1, 2])


def test_late_list_that_has_lost_one_call_uses_no_attempt(define, lists, start_worker, clock):
    results = enqueue(index := define(), range(3))
    worker = start_worker(index.queue_name)
    clock.advance(31)

    results.pop(1).discard()
    worker.step()
    clock.advance(1)
    activate()
    run_until_idle(worker)

    assert lists == [[0, 2]]
    assert (statuses(results), [result.attempts for result in results]) == ([DONE] * 2, [1, 1])


# Timeouts


def test_handler_that_stops_at_its_timeout_does_not_succeed(start_handler, monkeypatch):
    now, handled = [0], []
    monkeypatch.setattr(Timer, "clock", staticmethod(lambda: now[0]))

    def handle(messages):
        for message in messages:
            if message.lease.lost:
                return
            handled.append(message)
            now[0] += 2_000
            worker.pool._watcher.poll()

    monkeypatch.setattr(Watcher, "_run", lambda self: None)
    worker = start_handler(handle, timeout=1)
    worker.pool._watcher._in_main_thread = False  # where the timeout would interrupt it
    worker.step()

    assert len(handled) == 1
    assert [errors[0]["class"] for errors in column("errors")] == ["builtins.TimeoutError"] * 3


# Logs


@pytest.mark.parametrize("discarded", [[], [0], [0, 1]], ids=str)
def test_failed_list_logs_one_warning_and_traceback(define, start_worker, caplog, discarded):
    results = enqueue(index := define(failing_for(3)), range(4))
    worker = start_worker(index.queue_name)
    for item in discarded:
        results[item].discard()

    with caplog.at_level(logging.DEBUG, "django_mqlite"):
        worker.step()

    first, *others = retry_records(caplog)
    assert (first.levelname, "in body" in first.exc_text) == ("WARNING", True)
    assert "like the rest of its list of 4: OSError: bad item" in first.message
    assert {(record.levelname, record.exc_text) for record in others} == {("DEBUG", None)}


def test_failure_is_logged_if_the_handler_has_settled_the_first(start_handler, caplog):
    def handle(messages):
        messages[0].complete()
        raise OSError("bad item")

    start_handler(handle).step()

    assert [record.levelname for record in retry_records(caplog)] == ["WARNING"]


# Outages


def lose_next_commit(monkeypatch, *, is_committed, then=lambda: None):
    connection = connections["default"]

    def lose_reply():
        del connection.commit
        if is_committed:
            connection.commit()
        then()
        connection.connection.close()
        raise outage()

    monkeypatch.setitem(vars(connection), "commit", lose_reply)


@pytest.mark.postgresql_only("only a server's reply can be lost")
@pytest.mark.parametrize("is_committed", [False, True], ids=["before", "after"])
def test_atomic_list_whose_commit_gets_no_reply_is_written_once(
    define, lists, start_worker, monkeypatch, finished, is_committed
):
    def body(items):
        write(items)
        if len(lists) == 1:
            lose_next_commit(monkeypatch, is_committed=is_committed)

    results = enqueue(index := define(body, atomic=True, queue={"backoff_base": 0}), range(3))

    run_until_idle(start_worker(index.queue_name))

    assert lists == [[0, 1, 2]] * (1 if is_committed else 2)
    assert (statuses(results), written(), finished) == ([DONE] * 3, [0, 1, 2], [0, 1, 2])


@pytest.mark.postgresql_only("only a server's reply can be lost")
def test_lost_reply_is_found_after_a_retry_has_been_claimed(
    define, start_worker, monkeypatch, finished, caplog
):
    def run_retry():
        with ThreadPoolExecutor(1) as thread:
            (retry,) = thread.submit(claim_as_worker, index.queue_name).result()
            thread.submit(retry.complete).result()
            thread.submit(connections.close_all).result()

    def body(items):
        lose_next_commit(monkeypatch, is_committed=True, then=run_retry)
        return [OSError("busy"), None, None]

    results = enqueue(index := define(body, atomic=True, queue={"backoff_base": 0}), range(3))

    start_worker(index.queue_name).step()

    assert (statuses(results[1:]), finished) == ([DONE] * 2, [1, 2])
    assert "taken from" not in caplog.text


@pytest.mark.parametrize("step", ["claim", "settle"])
def test_worker_that_gets_no_reply_runs_each_list_once(
    define, lists, start_worker, monkeypatch, finished, step
):
    index, settle_and_claim = define(size=3), pending_settles.settle_and_claim
    worker = start_worker(index.queue_name)
    results = enqueue(index, range(5))
    if step == "settle":
        worker.poll()

    def lose_reply(using, settlements, *args, **options):
        with restoring_states(settlements), monkeypatch.context() as patch:
            patch.setattr("django_mqlite.queue.delivery.settle.after_commit", lambda *_: None)
            settle_and_claim(using, settlements, *args, **options)
            monkeypatch.setattr(pending_settles, "settle_and_claim", settle_and_claim)
            raise outage()

    monkeypatch.setattr(pending_settles, "settle_and_claim", lose_reply)
    monkeypatch.setattr(pending_settles, "may_have_committed", lambda error: True)
    worker.step()
    run_until_idle(worker)

    assert lists == [[0, 1, 2], [3, 4]]
    assert (statuses(results), column("delivery_count")) == ([DONE] * 5, [1] * 5)
    assert finished == [0, 1, 2, 3, 4]


@pytest.mark.postgresql_only("only a server locks single rows")
def test_row_in_use_postpones_only_its_own_outcome(define, start_worker, clock, finished):
    results = enqueue(index := define(), range(3))
    worker = start_worker(index.queue_name, threads=1)

    with another_connection() as other:
        other.execute("BEGIN")
        other.execute(f"SELECT FROM mqlite_messages WHERE id = {column('pk')[1]} FOR UPDATE")
        worker.step()
        assert (statuses(results), worker.pool.free) == ([DONE, "RUNNING", DONE], 1)
        other.execute("ROLLBACK")
    clock.advance(pending_settles.POSTPONE_FOR)
    worker.poll()

    assert (statuses(results), finished, worker.pool.free) == ([DONE] * 3, [0, 1, 2], 1)

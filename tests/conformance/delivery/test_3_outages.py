"""The package's queries in a handler's thread outlast an outage, and settle exactly once."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import IntegrityError, OperationalError, connections, transaction

from django_mqlite import LockLost, enqueue
from django_mqlite.models import Message
from django_mqlite.queue.delivery import under_lease
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.queue.delivery.under_lease import (
    commit,
    confirm_lease,
    find_settled,
    has_other_messages,
    retrying,
    run_atomically,
    settle_in_transaction,
)
from django_mqlite.transactions.outages import is_outage
from django_mqlite.types import Completion, Rejection
from django_mqlite.worker.running.result import may_be_released
from tests.support.engines import Running, database, execute
from tests.support.operations import claim_as_worker, enqueue_and_claim, outage, row_of, state_of

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    pauses = []
    monkeypatch.setattr(under_lease, "time", SimpleNamespace(sleep=pauses.append))
    return pauses


@pytest.fixture
def message(queue):
    """A worker's message whose handler runs in this thread."""
    enqueue("jobs", None)
    (message,) = claim_as_worker("jobs")
    message.delivery.code.use_this_thread()
    return message


@pytest.fixture
def fail_commit(monkeypatch):
    """Make the next commit raise the error, before or after it takes effect."""
    connection = connections["default"]

    def arm(error, *, is_committed):
        def fail():
            del connection.commit
            if is_committed:
                connection.commit()
            raise error

        monkeypatch.setitem(vars(connection), "commit", fail)

    return arm


def pass_to_another_worker(message):
    assert Message.objects.release(message.pk, seen=message.lease_fingerprint)
    assert claim_as_worker("jobs") == [message]


@pytest.mark.parametrize(("failures", "warnings"), [(1, 0), (2, 1), (9, 1)])
def test_query_is_repeated_with_growing_pauses(message, pauses, caplog, failures, warnings):
    assert retrying(message, Mock(side_effect=[*[outage()] * failures, "row"])) == "row"

    assert pauses == [0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1, 1][:failures]
    assert caplog.text.count("is waiting for the database: disk I/O error") == warnings


def test_refused_query_is_not_repeated(message):
    with pytest.raises(IntegrityError):
        retrying(message, Mock(side_effect=[IntegrityError(), "row"]))


def test_query_in_a_transaction_is_not_repeated(message):
    with pytest.raises(OperationalError), transaction.atomic():
        retrying(message, Mock(side_effect=[outage(), "row"]))


def test_query_without_autocommit_is_not_repeated(message):
    transaction.set_autocommit(False)
    try:
        with pytest.raises(OperationalError):
            retrying(message, Mock(side_effect=[outage(), "row"]))
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def test_query_of_another_thread_is_not_repeated(message):
    error = outage()

    assert Running(retrying, message, Mock(side_effect=[error, "row"])).end() is error


def test_query_outside_a_worker_is_not_repeated(queue):
    message = enqueue_and_claim("jobs")
    message.delivery.code.use_this_thread()

    with pytest.raises(OperationalError):
        retrying(message, Mock(side_effect=[outage(), "row"]))


@pytest.mark.parametrize("earlier", [[], [False, True]])
def test_process_without_descriptors_gives_up_after_60_attempts(message, monkeypatch, earlier):
    monkeypatch.setattr(under_lease, "can_open_files", Mock(side_effect=earlier + [False] * 60))
    query = Mock(side_effect=outage())

    with pytest.raises(OperationalError):
        retrying(message, query)

    assert query.call_count == len(earlier) + 60


@pytest.mark.parametrize(("stored", "result"), [(None, "repeated"), (0, 0)])
def test_write_is_repeated_only_if_it_was_not_committed(message, stored, result):
    write, find = Mock(side_effect=[outage(), "repeated"]), Mock(return_value=stored)

    assert retrying(message, write, find=find) == result
    assert (write.called, find.call_count) == (True, 1)


@pytest.mark.parametrize("is_committed", [False, True])
def test_settle_with_a_failed_commit_takes_effect_once(message, fail_commit, is_committed):
    settlement, on_completed = Settlement(message, Completion()), Mock()
    message.delivery.ending.signal_with(on_completed)

    def write(now):
        enqueue("jobs", "successor")
        settle_in_transaction(settlement, now=now)

    fail_commit(outage(), is_committed=is_committed)
    commit(settlement, write)

    assert [stored.data for stored in Message.objects.all()] == ["successor"]
    assert message.delivery.is_settled
    on_completed.assert_called_once_with([message])


@pytest.mark.parametrize("act", [commit, find_settled, lambda s: confirm_lease(s.message)])
def test_delivery_cannot_use_the_lease_of_another_worker(message, act):
    pass_to_another_worker(message)
    before = row_of(message)

    with pytest.raises(LockLost):
        act(Settlement(message, Completion()))

    assert (row_of(message), message.delivery.is_settled) == (before, False)


@pytest.mark.parametrize(
    ("error", "is_committed", "succeeds"),
    [(outage, True, True), (outage, False, False), (IntegrityError, True, False)],
)
def test_atomic_code_survives_only_a_lost_reply(
    message, fail_commit, error, is_committed, succeeds
):
    function, find = Mock(return_value="step"), Message.objects.filter(state="active").first
    fail_commit(error(), is_committed=is_committed)

    with nullcontext() if succeeds else pytest.raises(type(error())):
        run_atomically(message, function, lambda value, now: enqueue("jobs", value), find=find)

    assert (function.call_count, bool(find())) == (1, is_committed)


def test_outage_in_a_commit_hook_is_not_taken_for_a_lost_reply(message):
    def function():
        transaction.on_commit(Mock(side_effect=outage()))

    with pytest.raises(OperationalError):
        run_atomically(message, function, Mock(), find=lambda: True)


def test_timer_stops_for_the_commit_but_not_for_the_projects_hooks(message, clock):
    message.delivery.start(60_000)

    def function():
        clock.advance(1)
        transaction.on_commit(lambda: clock.advance(4))

    run_atomically(message, function, lambda value, now: clock.advance(2), find=Mock())

    assert message.delivery.timer.elapsed_ms == 5_000


def test_lease_needs_confirming_from_the_moment_of_expiry(message, clock):
    clock.advance(0.5)
    confirm_lease(message)
    own, answers = enqueue_and_claim("jobs"), []
    for seconds in (29.999, 0.001, 1):
        clock.advance(seconds)
        answers.append(may_be_released(message))

    confirm_lease(message)

    assert answers == [False, True, True]
    assert not may_be_released(message)
    assert not may_be_released(own)


def test_message_does_not_count_as_another_of_its_queue(message):
    assert not has_other_messages(message)
    enqueue("jobs", None)
    assert has_other_messages(message)


@pytest.mark.parametrize("is_accepted", [True, False])
def test_completion_is_written_only_if_the_batch_declines(message, is_accepted):
    message.delivery.ending.commit_with(Mock(return_value=is_accepted))

    commit(Settlement(message, Completion()))

    assert state_of(message) == ("locked" if is_accepted else "gone")
    assert message.delivery.is_settled


@pytest.mark.parametrize("reason", ["rejection", "progress", "receiver", "follow-up", "atomic"])
def test_settle_with_more_to_do_stays_out_of_the_batch(message, reason):
    ending = message.delivery.ending
    ending.commit_with(Mock(return_value=True))
    ending.signal_with(Mock() if reason == "receiver" else None)
    ending.follow_with(Mock() if reason == "follow-up" else None)
    if reason == "progress":
        message.set_progress(0.5)
    outcome = Rejection(reason="Broken", description="") if reason == "rejection" else Completion()

    with transaction.atomic() if reason == "atomic" else nullcontext():
        commit(Settlement(message, outcome))

    assert state_of(message) != "locked"
    assert message.delivery.is_settled is (reason != "atomic")


def test_watcher_learns_that_a_query_suspends_the_deadline(message):
    deadlines = []
    message.delivery.start(60_000)
    message.delivery.watch_deadline(lambda delivery: deadlines.append(delivery.deadline))

    assert retrying(message, deadlines.copy) == [None]
    assert deadlines[-1] is not None


@pytest.mark.sqlite_only("a half-read cursor keeps its snapshot")
@pytest.mark.not_on_libsql("every cursor is read at once")
def test_outdated_snapshot_is_not_an_outage(django_db_blocker, tmp_path):
    path = str(tmp_path / "file")
    with (
        django_db_blocker.unblock(),
        database("reader", path, timeout=0.05) as reader,
        database("writer", path) as writer,
    ):
        execute(writer, "CREATE TABLE numbers AS VALUES (1), (2), (3)")
        with reader.cursor() as cursor:
            cursor.execute("SELECT * FROM numbers").fetchone()
            execute(writer, "DELETE FROM numbers")

            with pytest.raises(OperationalError, match="locked") as caught:
                execute(reader, "DELETE FROM numbers")

            assert not is_outage("reader", caught.value)

        execute(writer, "BEGIN IMMEDIATE")
        with pytest.raises(OperationalError, match="locked") as caught:
            execute(reader, "DELETE FROM numbers")

        assert is_outage("reader", caught.value)

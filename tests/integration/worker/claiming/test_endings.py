"""A worker stores the right outcome at a shutdown, after an overrun, and behind a locked group."""
# ruff: noqa: F811, PLR0913 - fixtures of another module, and wide tables

import math
from contextlib import closing, nullcontext
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
from django.db import OperationalError, connection

from django_mqlite.handlers.retries import NOT_RETRIED
from django_mqlite.message import new_message
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import new_secret, settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement, WriteResult
from django_mqlite.queue.upkeep import copies
from django_mqlite.store import for_connection
from django_mqlite.store.settle.continuations import Continuation
from django_mqlite.types import Completion
from django_mqlite.worker import database_errors, stop_signals
from django_mqlite.worker import shutdown as shutdown_module
from django_mqlite.worker.claiming import consumer as consumer_module
from django_mqlite.worker.claiming import lost_claims, pending_settles, unfinished
from django_mqlite.worker.running import cancellation_leases
from django_mqlite.worker.running.pool import Unfinished, unstarted
from tests.support.operations import activate, claim_as_worker, claim_ids, reap, row_of, state_of
from tests.support.sessions import Session

from .test_consumer import FakePool, enqueue, make_consumer, pool, shutdown, start_one  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def run(make_consumer, clock, monkeypatch):
    """Run a consumer whose waits move the clock, with events by second; return its duration."""
    monkeypatch.setattr(shutdown_module, "time", consumer_module.time)

    def run(consumer, events):
        def wait(seconds, **_):
            clock.advance(0.5)
            assert clock.ms < started_at + 60_000
            events.get((clock.ms - started_at) / 1_000, list)()

        started_at, consumer._waits.wait = clock.ms, wait
        consumer.run()
        return (clock.ms - started_at) / 1_000

    return run


@pytest.mark.parametrize(
    ("ends_at", "is_saving", "seconds", "state"),
    [
        (4, False, 4, "gone"),
        (8.5, False, 8, "active"),
        (8.5, True, 8.5, "gone"),
        (20, True, 9, "active"),
    ],
)
def test_shutdown_timeout_counts_from_the_first_request(
    start_one, pool, shutdown, run, ends_at, is_saving, seconds, state
):
    def end():
        pool.is_saving = False
        pool.end(message)

    consumer, message = start_one(shutdown_timeout=7)
    pool.is_saving, later = is_saving, []
    events = {1: shutdown.request, 2: lambda: later.extend(enqueue("jobs", 1)), 3: shutdown.request}

    assert run(consumer, events | {ends_at: end}) == seconds

    assert (state_of(message), row_of(*later)["delivery_count"]) == (state, 0)


@pytest.mark.parametrize(
    ("event", "seconds", "has_retired"),
    [("end", 3, True), ("shutdown", 10, False), ("recover", 27, False)],
)
def test_retiring_worker_waits_for_its_other_work(
    start_one, pool, shutdown, run, monkeypatch, event, seconds, has_retired
):
    def set_stuck(is_stuck):
        for name in ("is_retiring", "is_spent"):
            monkeypatch.setattr(FakePool, name, is_stuck)

    (consumer, message), stopping = start_one(shutdown_timeout=7), []
    consumer._upkeep.set_stopping = stopping.append
    set_stuck(True)
    enqueue("jobs", 1)
    events = {"end": lambda: pool.end(message), "shutdown": shutdown.request}

    duration = run(consumer, {3: events.get(event, lambda: set_stuck(False)), 20: shutdown.request})

    assert (duration, consumer.has_retired) == (seconds, has_retired)
    assert stopping == ([True, False, True] if event == "recover" else [True])


@pytest.mark.parametrize(
    ("cause", "attempts", "error"),
    [
        ("exit", 0, "its process left"),
        ("signal", 0, "also ended a subprocess"),
        ("timeout", 1, "longer than its timeout"),
        ("loss", 1, "lost its lease"),
    ],
)
def test_unfinished_attempt_counts_only_if_it_was_failing(
    make_consumer, queue, pool, clock, caplog, cause, attempts, error
):
    enqueue(queue, 2)
    (consumer := make_consumer()).poll()
    message, other = pool.running
    message.delivery.start(1_000 if cause == "timeout" else None)
    clock.advance(2)
    if cause == "loss":
        message.delivery.claim.lose()
    if cause == "signal":
        message.delivery.ending.blame_shutdown(stop_signals.REASON)
        pool.end(message, OSError())
    else:
        pool._report(Unfinished(message, "its process left"))
    pool._report(Unfinished(other, "another reason"))

    consumer.poll(claim=False)

    assert (row_of(message)["delivery_count"], other.state) == (attempts, "active")
    assert error in str(row_of(message)["errors"])
    assert "another reason" in str(row_of(other)["errors"])
    assert (consumer.settles.messages(), "was taken" in caplog.text) == ([], False)


@pytest.mark.parametrize("is_killed", [False, True])
def test_overrun_fails_once_and_its_retry_waits_for_the_code(start_one, pool, clock, is_killed):
    (consumer, message), answers = start_one(), []
    message.delivery.start(1_000)
    clock.advance(7)
    pool.overruns.append(message)
    consumer.poll(claim=False)
    clock.advance(10)
    activate()
    assert (claim_ids("jobs"), consumer.settles.overruns.ids) == ([], (message.pk,))

    message.delivery.end()
    late = Settlement(message, Completion(), on_written=answers.append)
    pool._report(Unfinished(message) if is_killed else late)
    consumer.poll(claim=False)

    activate()
    assert [error["class"] for error in row_of(message)["errors"]] == ["builtins.TimeoutError"]
    assert (claim_ids("jobs"), consumer.settles.overruns.ids) == ([message.pk], ())
    assert answers == ([] if is_killed else [WriteResult(False)])


fakes_a_lock = pytest.mark.sqlite_only("PostgreSQL's settles see only real locks: see tests/store")


@pytest.fixture
def locked(make_consumer, queue, pool, monkeypatch):
    """Two running messages. The store reports the groups of `ids` as held, as on PostgreSQL."""
    ids = {enqueue(queue, 1, group_id=group)[0].pk for group in "ab"}
    (consumer := make_consumer()).poll()
    groups = type(for_connection(connection).groups)
    monkeypatch.setattr(groups, "groups_in_use", lambda _, asked: ids & set(asked))
    return SimpleNamespace(ids=ids, consumer=consumer, messages=pool.running)


@fakes_a_lock
def test_postponed_outcomes_are_retried_a_second_after_the_first(locked, pool, clock):
    waits, lent = [], []
    locked.consumer._waits.wakeup = SimpleNamespace(poll_interval=9)
    pool.lend_slot = lent.append
    for message in locked.messages:
        pool.end(message)
        waits.append(locked.consumer.poll(claim=False))
        clock.advance(0.25)
    locked.ids.clear()
    locked.consumer.poll()
    assert locked.consumer.settles.messages() == lent == locked.messages
    assert waits == [1, 0.75]

    clock.advance(0.625)
    locked.consumer.poll()

    assert list(map(state_of, locked.messages)) == ["gone", "gone"]
    assert locked.consumer.settles.messages() == []


@fakes_a_lock
def test_postponed_outcomes_get_a_last_try_at_the_exit(locked, pool, caplog):
    for message in locked.messages:
        pool.end(message)
    locked.consumer.poll()
    locked.ids.remove(locked.messages[0].pk)

    locked.consumer.settles.release_running()

    assert list(map(state_of, locked.messages)) == ["gone", "locked"]
    assert caplog.text.count("was not stored") == 1


@fakes_a_lock
def test_postponed_continuation_keeps_its_slot(locked, pool):
    pool._report(Settlement(locked.messages[0], Continuation()))
    pool.end(locked.messages[1])
    locked.consumer.poll()
    first, _ = enqueue("jobs", 2)
    locked.consumer._queues.expect_messages()

    locked.consumer.poll()

    assert pool.running == [first]


@fakes_a_lock
def test_awaited_completion_is_refused_instead_of_postponed(locked, pool, caplog):
    answers = []
    pool._report(
        Settlement(locked.messages[0], Completion(), on_written=answers.append, is_awaited=True)
    )

    locked.consumer.poll()

    assert (answers, locked.consumer.settles.messages()) == ([WriteResult(False)], [])
    assert "was taken" not in caplog.text


@fakes_a_lock
def test_burst_waits_for_a_postponed_outcome(locked, make_consumer, pool, run):
    for message in locked.messages:
        pool.end(message)
    follower = enqueue("jobs", 1, group_id="a")[0]

    run(make_consumer(burst=True), {2: locked.ids.clear, 4: lambda: pool.end(*pool.running)})

    assert state_of(follower) == "gone"


@pytest.mark.parametrize(("waited", "state"), [(3.9, "locked"), (4, "active")])
def test_claim_is_undone_after_half_the_shutdown_timeout(
    make_consumer, queue, shutdown, clock, run, waited, state
):
    (message,), consumer = enqueue(queue, 1), make_consumer(shutdown_timeout=8)
    shutdown.request()
    clock.advance(waited)

    consumer.poll()
    consumer.poll(claim=False)

    assert state_of(message) == state


def test_waits_end_with_the_shutdown_timeout(start_one, shutdown, clock, run):
    (consumer, _), waits = start_one(shutdown_timeout=1 / 8), []
    consumer._waits.wait = lambda seconds, for_messages: (
        waits.append((seconds, for_messages)),
        clock.advance(1),
    )
    consumer._waits.wakeup = SimpleNamespace(poll_interval=1)
    shutdown.request()

    consumer.run()

    assert waits == [(1 / 8, False)]


@pytest.mark.parametrize(("returns_at", "seconds"), [(3, 3), (20, 8)])
def test_shutdown_waits_for_receivers(
    make_consumer, queue, pool, shutdown, run, returns_at, seconds
):
    pool._in_reports.add(1)
    shutdown.request()

    assert run(make_consumer(shutdown_timeout=7), {returns_at: pool._in_reports.clear}) == seconds


def test_each_lost_lease_is_logged_at_the_exit(make_consumer, queue, pool, clock, caplog):
    enqueue(queue, 2)
    (consumer := make_consumer()).poll()
    clock.advance(60)
    reap()

    consumer.settles.release_running()

    assert caplog.text.count("was taken from this worker") == 2


@pytest.mark.parametrize(("is_awaited", "state"), [(False, "dead_lettered"), (True, "locked")])
def test_refused_successor_fails_only_its_own_message(
    make_consumer, queue, pool, is_awaited, state
):
    *_, third, fourth, _ = enqueue(queue, 5)
    (consumer := make_consumer()).poll()
    first, second = pool.running
    outcome = Continuation(successors=[new_message("missing", b"", max_body_bytes=9)])
    pool._report(Settlement(first, outcome, is_awaited=is_awaited))
    pool.end(second)

    consumer.poll()

    assert (state_of(first), state_of(second)) == (state, "gone")
    assert pool.running == ([first, third] if is_awaited else [third, fourth])
    assert ("missing" in str(row_of(first)["dead_letter_description"])) != is_awaited
    assert row_of(first)["dead_letter_reason"] == (None if is_awaited else NOT_RETRIED)
    assert not consumer.settles.lost_claims.are_unchecked


@pytest.mark.parametrize(
    ("commits_after", "found_after"), [(0, [0]), (0.5, [1]), (59, [59]), (59.5, [])]
)
def test_lost_claim_is_sought_each_second_for_a_minute(
    make_consumer, queue, clock, monkeypatch, commits_after, found_after
):
    monkeypatch.setattr(lost_claims, "time", consumer_module.time)
    claims, secret, found = lost_claims.LostClaims("default", "w1"), new_secret(), []
    enqueue(queue, 2)
    claim_as_worker(queue)
    claims.add(secret)
    assert claims.are_unchecked

    for seconds in (step / 2 for step in range(124)):
        if seconds == commits_after:
            settle_and_claim("default", [], ["jobs"], limit=1, worker="w1", secret=secret)
        found += [seconds for _ in claims.recover()]
        clock.advance(0.5)

    assert (found, claims.are_unchecked) == (found_after, False)


def test_exit_frees_the_retry_of_an_overrun(make_consumer, queue, pool, clock):
    enqueue(queue, 2)
    (consumer := make_consumer()).poll()
    ended, blocked = pool.running
    for message in pool.running:
        message.delivery.start(1_000)
        pool.overruns.append(message)
    clock.advance(7)
    ended.delivery.end()
    pool.end(ended)
    consumer.poll(claim=False)
    assert (state_of(ended), state_of(blocked)) == ("gone", "scheduled")

    consumer.settles.release_running()

    clock.advance(10)
    activate()
    assert claim_ids("jobs") == [blocked.pk]


@pytest.mark.postgresql_only("SQLite has one lock for all writers")
@pytest.mark.parametrize("has_stopped", [False, True])
@pytest.mark.parametrize(("held_for", "is_freed"), [(0.5, True), (math.inf, False)])
def test_exit_waits_briefly_for_a_cancellation_lease_in_use(
    make_consumer, queue, pool, shutdown, monkeypatch, has_stopped, held_for, is_freed
):
    def sleep(seconds):
        slept.append(seconds)
        if sum(slept) >= held_for:
            renewal.commit()

    slept, renewal = [], Session(connection)
    monkeypatch.setattr(
        cancellation_leases, "time", SimpleNamespace(sleep=sleep, monotonic=lambda: 0)
    )
    first, second = Message.objects.enqueue_many("jobs", [1, 2], group_id="g")
    (consumer := make_consumer(shutdown_timeout=0)).poll()
    Message.objects.discard(first.pk)
    with closing(renewal.connection):
        renewal.begin()
        renewal.sql("SELECT FROM mqlite_meta WHERE key > 'hold:' AND key < 'hold;' FOR UPDATE")
        if has_stopped:
            pool.end(*pool.running)
            consumer.poll(claim=False)
        shutdown.request()

        consumer.run()

    assert [message.pk for message in claim_as_worker("jobs")] == [second.pk] * is_freed
    assert sum(slept) == pytest.approx(min(held_for, 1), abs=0.06)


@pytest.mark.parametrize(
    ("work", "gives_up_on"),
    [
        ("", ["sqlite", "postgresql"]),
        ("running", []),
        ("finished", []),
        ("lost claim", ["sqlite"]),
        ("running, stuck", ["sqlite"]),  # only an exit frees the lock that it may hold
        ("running, stuck, in a transaction", []),
    ],
)
def test_worker_gives_up_on_its_database_only_without_work(
    make_consumer, queue, pool, clock, monkeypatch, work, gives_up_on
):
    enqueue(queue, int("running" in work or work == "finished"))
    monkeypatch.setattr(database_errors, "time", consumer_module.time)
    (consumer := make_consumer()).poll()
    if work == "finished":
        pool.end(*pool.running)
    if work == "lost claim":
        consumer.settles.lost_claims.add("secret")
    monkeypatch.setattr(FakePool, "is_retiring", "stuck" in work)
    monkeypatch.setattr(unfinished, "has_open_transaction", lambda: "transaction" in work)
    monkeypatch.setattr(consumer, "_collect_finished", Mock(side_effect=OperationalError))
    consumer.poll()
    clock.advance(61)

    with pytest.raises(OperationalError) if connection.vendor in gives_up_on else nullcontext():
        assert consumer.poll() > 0


@pytest.mark.parametrize("write", ["nothing", "claim", "settle", "heartbeat"])
def test_only_a_write_ends_an_outage(make_consumer, queue, pool, caplog, write):
    caplog.set_level("INFO", "django_mqlite.worker")
    entry = Mock(observer=None, **{"refresh.return_value": write == "heartbeat"})
    enqueue(queue, int(write == "settle"))
    (consumer := make_consumer(entry=entry)).poll()
    with patch.object(consumer, "_collect_finished", side_effect=OperationalError):
        consumer.poll()
    enqueue(queue, int(write == "claim"))
    consumer._queues.expect_messages()
    for message in pool.running:
        pool.end(message)

    consumer.poll()

    assert ("available again" in caplog.text) == (write != "nothing")
    assert (entry.record_error.call_count, entry.refresh.call_args.kwargs["with_checks"]) == (
        1,
        True,
    )


def test_worker_on_a_copy_settles_but_neither_claims_nor_sweeps(
    start_one, pool, clock, monkeypatch
):
    consumer, message = start_one(reaper=True)
    monkeypatch.setattr(consumer._upkeep._check, "finds_copy", lambda: True)
    clock.advance(copies.CHECK_INTERVAL)
    enqueue("jobs", 1)
    consumer._queues.expect_messages()
    pool.end(message)

    consumer.poll()

    assert (state_of(message), pool.running, consumer._sweeps.reaper) == ("gone", [], None)


@pytest.mark.parametrize(
    ("options", "count", "text"),
    [
        ({"max_messages": 1}, 1, "for 1 running attempt\n"),
        ({"max_messages": 2}, 2, "for 2 running attempts\n"),
        ({"burst": True}, 1, ""),
    ],
)
def test_worker_ends_with_its_last_handler(
    make_consumer, queue, pool, run, caplog, options, count, text
):
    caplog.set_level("INFO", "django_mqlite.worker")
    messages, consumer = enqueue(queue, count), make_consumer(**options)

    seconds = run(consumer, {3: lambda: [pool.end(message) for message in pool.running]})

    assert (3 <= seconds <= 4, consumer.has_retired) == (True, False)
    assert list(map(state_of, messages)) == ["gone"] * count
    assert (text in caplog.text, "no new work" in caplog.text) == (True, bool(text))


def test_stuck_message_is_released_without_a_wait(start_one, shutdown, run, monkeypatch):
    consumer, message = start_one()
    monkeypatch.setattr(FakePool, "awaited", [])
    shutdown.request()

    assert (run(consumer, {}), state_of(message)) == (0, "active")


@pytest.mark.parametrize("state", ["running", "unsettled"])
def test_poison_candidate_is_not_recalled_beside_other_work(start_one, pool, state):
    consumer, message = start_one()
    consumer._poison.waiting, consumer._poison._until = [Message(id=99)], math.inf
    if state == "unsettled":
        pool.end(message)

    consumer.poll()

    assert consumer._poison.waiting


def test_entry_follows_the_work_of_its_worker(start_one, pool, shutdown, run, clock, monkeypatch):
    entry = Mock(observer=None)
    consumer, message = start_one(entry=entry, reaper=True, max_messages=1)
    message.delivery.start(1_000)
    clock.advance(7)
    pool.overruns.append(message)
    monkeypatch.setattr(FakePool, "awaited", [])
    consumer.poll()
    consumer.poll()

    assert entry.refresh.call_args.kwargs["in_flight"] == 1
    entry.set_timed_out.assert_called_with((message.pk,))
    entry.count_receivers.assert_called_with(pool.in_receivers)
    assert consumer.settles.tokens() == {message.claimed_token}


@pytest.mark.parametrize(
    ("ending", "counted", "unknown"),
    [("done", 1, 0), ("awaited", 0, 0), ("given back", 0, 0), ("unknown task", 0, 1)],
)
def test_observer_learns_of_each_stored_outcome_once(start_one, pool, ending, counted, unknown):
    observer = Mock()
    consumer, message = start_one(entry=Mock(observer=observer))
    if ending == "unknown task":
        message.delivery.ending.postpone(5_000)
        pool.end(message, LookupError())
    elif ending == "given back":
        pool._report(unstarted(message))
    else:
        pool._report(Settlement(message, Completion(), is_awaited=ending == "awaited"))

    consumer.poll()

    assert observer.delivery_ended.call_count == counted
    assert observer.unknown_task_postponed.call_count == unknown


def test_database_error_brings_the_checks_forward(start_one):
    consumer, _ = start_one(reaper=True)

    with patch.object(consumer, "_collect_finished", side_effect=OperationalError):
        consumer.poll()

    assert consumer._upkeep._check.due_at == 0
    assert consumer._sweeps.due_at <= consumer_module.time.monotonic() + 1 / 16


@pytest.mark.parametrize("source", ["receiver", "app"])
def test_burst_looks_again_after_something_may_have_enqueued(
    make_consumer, queue, pool, monkeypatch, source
):
    def sweep(using, limit):
        return source == "app" and not Message.objects.exists() and enqueue(queue, 1)

    apps = {"idle": Mock(sweep=lambda *_, **__: False), "busy": Mock(sweep=sweep)}
    monkeypatch.setattr(consumer_module, "optional_apps", lambda: apps)
    consumer = make_consumer(burst=True)
    pool.may_have_enqueued = source == "receiver"

    consumer.poll()

    assert (consumer._done, pool.may_have_enqueued) == (False, False)


@pytest.mark.parametrize(
    ("outcomes", "timeouts"),
    [
        ("", []),
        ("repeated", [()]),
        ("continuation", [()]),
        ("first, repeated continuation", [(0.05,)]),
    ],
)
def test_only_a_repeated_continuation_waits_very_briefly(monkeypatch, outcomes, timeouts):
    seen = []
    monkeypatch.setattr(pending_settles, "short_lock_waits", lambda _, *args: seen.append(args))
    settlements = [
        Settlement(
            Message(),
            Continuation() if "continuation" in kind else Completion(),
            skips_row_in_use="repeated" in kind,
        )
        for kind in filter(None, outcomes.split(", "))
    ]

    pending_settles._short_waits("default", settlements)

    assert seen == timeouts


@fakes_a_lock
def test_settle_that_times_out_on_a_lock_keeps_its_lease(start_one, pool, clock, monkeypatch):
    consumer, message = start_one()
    pool.end(message)
    clock.advance(29)
    monkeypatch.setattr(pending_settles, "concerns_some_rows", bool)
    monkeypatch.setattr(pending_settles, "is_lock_conflict", bool)

    with patch.object(pending_settles, "settle_and_claim", side_effect=OperationalError):
        consumer.poll(claim=False)

    (postponed,) = consumer.settles.postponed
    assert (postponed.skips_row_in_use, state_of(message)) == (True, "locked")
    assert row_of(message)["locked_until"] >= clock.now + timedelta(seconds=30)

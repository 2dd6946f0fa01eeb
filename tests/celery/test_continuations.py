"""Links and members that a worker settles with its next claim, and what they cost."""

import json

import pytest
from celery import chain, chord, group
from django.db import connection, transaction
from django.db.migrations.recorder import MigrationRecorder

from django_mqlite.celery import backend, envelope
from django_mqlite.celery.models import Record
from django_mqlite.celery.sending import writes
from django_mqlite.exceptions import MigrationRequired
from django_mqlite.migrations import _0005_postgresql
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue import waiting
from django_mqlite.testing import drain
from django_mqlite.transactions.notifier import BY_VENDOR
from django_mqlite.worker.claiming import pending_settles
from django_mqlite.worker.claiming.pending_settles import POSTPONE_FOR
from django_mqlite.worker.claiming.startup import check_writable
from tests.support.engines import Running, execute
from tests.support.operations import outage
from tests.support.stepped_worker import counted_statements, make_worker  # noqa: F401
from tests.support.systems import has_notifier
from tests.support.transactions import another_connection
from tests.support.waiting import PATIENCE, wait_until

# ruff: noqa: F811

pytestmark = pytest.mark.django_db(transaction=True)
on_postgresql = pytest.mark.postgresql_only("is about the server's locks and functions")


@pytest.fixture
def ran():
    return []


@pytest.fixture
def note(task, ran):
    @task
    def note(name):
        ran.append(name)
        return name

    return note


@pytest.fixture
def notifications(monkeypatch):
    notifications = []
    monkeypatch.setattr(
        BY_VENDOR[connection.vendor], "notify", lambda _: notifications.append("notify")
    )
    return notifications


def finish(worker):
    while worker.claimed:
        worker.step()
    drain("celery")


# Statements


def test_statements_of_a_link(add, make_worker):
    result = chain(add.s(1) for _ in range(4)).delay(0)
    worker = make_worker("celery")
    worker.step()

    with counted_statements(sqlite=8, postgresql=1):
        worker.step()

    assert worker.claimed == ["add"]
    finish(worker)
    assert result.result == 4


def test_statements_of_a_link_whose_hook_follows_the_commit(task, ran, make_worker):
    @task(on_success=lambda *_: ran.append(Message.objects.filter(state="active").count()))
    def observed():
        pass

    chain(observed.si() for _ in range(3)).delay()
    worker = make_worker("celery")
    worker.step()

    with counted_statements(sqlite=7, postgresql=4):
        worker.run_handlers()

    assert ran == [1, 1]


@pytest.mark.parametrize("threads", [2, 8])
def test_statements_of_a_batch_of_members(add, total, make_worker, threads):
    result = chord([add.s(n, 0) for n in range(20)], total.s())()
    worker = make_worker("celery", threads=threads)

    with counted_statements(sqlite=7, postgresql=6):
        worker.step()

    assert Record.objects.get(kind="chord").number == threads
    while worker.claimed:
        worker.step()
        worker.poll()
    assert result.result == sum(range(20))


def test_statements_of_delay(add, notifications):
    add.delay(1, 1)

    with counted_statements(sqlite=3, postgresql=1):
        add.delay(1, 1)


@pytest.mark.parametrize("size", [2, 200])
def test_statements_of_a_group(add, clock, size):
    with counted_statements(sqlite=6, postgresql=7):
        group([add.s(n, 0) for n in range(size)]).delay()

    assert Message.objects.count() == size


def test_large_group_after_a_link_is_stored_by_its_own_thread(add, make_worker):
    size = writes.MAX_WRITES + 1
    (add.s(1, 1) | group([add.s(n) for n in range(size)])).delay()

    make_worker("celery").run_handlers()

    assert Message.objects.filter(state="active").count() == size


# The next claim


@pytest.mark.rule("28.12")
def test_waiting_tasks_precede_a_link_by_priority_and_age(note, ran, make_worker):
    (note.si("first") | note.si("second") | note.si("third").set(priority=9)).delay()
    worker = make_worker("celery", threads=1)
    note.delay("older")
    note.apply_async(["urgent"], priority=5)
    worker.step()
    note.delay("newer")

    finish(worker)

    assert ran == ["first", "urgent", "older", "second", "third", "newer"]


@pytest.mark.rule("28.12")
@pytest.mark.parametrize("obstacle", ["pause", "rate", "countdown", "other queue"])
def test_link_that_cannot_be_claimed_is_stored_and_announced(
    note, make_worker, notifications, obstacle
):
    if obstacle == "rate":
        Queue.objects.create_queue("celery", rate="1/h")
    options = {"countdown": {"countdown": 60}, "other queue": {"queue": "side"}}.get(obstacle, {})
    result = (note.si("a") | note.si("b").set(**options)).delay()
    worker = make_worker("celery")
    if obstacle == "pause":
        Queue.objects.get(name="celery").pause()
    worker.run_handlers()
    notifications.clear()

    worker.poll()

    assert (worker.claimed, notifications, result.parent.state) == ([], ["notify"], "SUCCESS")
    assert Message.objects.get(correlation_id=result.id).delivery_count == 0


@pytest.mark.parametrize(
    "options",
    [{"fair": True}, {"max_in_flight": 1}, {"dedup_window": 60}, {"ordering_mode": "strict_fifo"}],
    ids=str,
)
@pytest.mark.sample
def test_link_follows_at_once_in_any_kind_of_queue(note, ran, make_worker, options):
    Queue.objects.create_queue("celery", **options)
    chain(map(note.si, "abc")).delay()
    worker = make_worker("celery")

    for _ in range(3):
        worker.step()

    assert ran == ["a", "b", "c"]


# Failures


@pytest.mark.rule("28.2")
@pytest.mark.parametrize("lost", ["request", "reply"])
@pytest.mark.parametrize("canvas", ["chain", "chord"])
def test_batch_that_gets_no_answer_hands_over_once(
    note, ran, make_worker, monkeypatch, lost, canvas
):
    first = note.si("a") if canvas == "chain" else group(note.si("a"), note.si("a"))
    (first | note.si("b")).delay()
    worker, call = make_worker("celery"), pending_settles.settle_and_claim

    def lose(*args, **options):
        if lost == "reply":
            call(*args, **options)
        raise outage()

    with monkeypatch.context() as patch:
        patch.setattr(pending_settles, "settle_and_claim", lose)
        worker.step()
    worker.poll()
    finish(worker)

    assert "".join(ran) == {"chain": "ab", "chord": "aab"}[canvas]
    assert set(Message.objects.values_list("state", flat=True)) == {"completed"}


@pytest.mark.rule("28.2")
@pytest.mark.parametrize("cause", ["lost lease", "deleted queue", "refusing queue"])
@pytest.mark.sample
def test_failed_continuation_spares_the_rest_of_its_batch(note, ran, make_worker, cause):
    Queue.objects.create_queue("side")
    broken = (note.si("a") | note.si("never").set(queue="side")).delay()
    healthy = (note.si("b") | note.si("c")).delay()
    worker = make_worker("celery")
    worker.run_handlers()
    if cause == "lost lease":
        Message.objects.discard(worker.pool.running[0].pk)
    elif cause == "deleted queue":
        Queue.objects.delete_queue("side")
    else:
        Queue.objects.create_queue("side", ordering_mode="group_fifo")

    finish(worker)

    assert (ran, healthy.state) == (["a", "b", "c"], "SUCCESS")
    assert broken.state == ("REVOKED" if cause == "lost lease" else "FAILURE")
    assert DeadLetter.objects.get().correlation_id == broken.parent.id
    assert not Message.objects.filter(correlation_id=broken.id).exists()


@pytest.mark.rule("28.7")
def test_link_revoked_just_before_its_continuation_never_runs(note, ran, make_worker):
    result = (note.si("a") | note.si("b")).delay()
    worker = make_worker("celery")
    worker.run_handlers()

    result.revoke()
    finish(worker)

    assert (ran, result.state) == (["a"], "REVOKED")


@on_postgresql
def test_members_of_a_locked_chord_keep_only_their_own_slots(note, ran, make_worker, clock):
    chord([note.si("a"), note.si("a")], note.si("body"))()
    worker = make_worker("celery", threads=3)
    group(note.si("other"), note.si("other")).delay()

    with another_connection() as other, other.transaction():
        other.execute("SELECT FROM mqlite_celery WHERE kind = 'chord' FOR UPDATE")
        worker.step()
        assert worker.claimed == ["note"]
        finish(worker)
        assert ran == ["a", "a", "other", "other"]
    clock.advance(POSTPONE_FOR)
    worker.poll()
    finish(worker)

    assert ran[4:] == ["body"]


@on_postgresql
def test_link_is_not_lost_before_migration_0009(note, ran, make_worker, request):
    ((current,),) = execute(connection, "SELECT pg_get_functiondef('mqlite_complete'::regproc)")
    request.addfinalizer(lambda: execute(connection, current))
    execute(connection, _0005_postgresql.COMPLETE)
    (note.si("a") | note.si("b")).delay()

    finish(make_worker("celery"))

    assert ran == ["a", "b"]


def test_worker_does_not_start_without_the_trigger_for_revocations(app):
    table = " ON mqlite_messages" if connection.vendor == "postgresql" else ""

    with pytest.raises(MigrationRequired, match="mqlite_celery_sent"), transaction.atomic():
        MigrationRecorder(connection).record_unapplied("mqlite_celery", "0003_revoked_calls")
        execute(connection, f"DROP TRIGGER mqlite_celery_sent{table}")
        check_writable("default")
        transaction.set_rollback(True)


# What is kept


@pytest.mark.parametrize("in_worker", [True, False])
def test_completed_links_keep_their_calls_but_not_a_long_chain(add, make_worker, in_worker):
    result = chain(add.s(1) for _ in range(50)).delay(0)
    assert len(Message.objects.get().body) > 2 * envelope.MAX_KEPT_WHOLE

    finish(make_worker("celery")) if in_worker else drain()

    bodies = [bytes(message.body) for message in Message.objects.order_by("pk")]
    assert max(map(len, bodies)) <= envelope.MAX_KEPT_WHOLE
    assert [json.loads(body)["args"] for body in bodies] == [[n, 1] for n in range(50)]
    assert result.result == 50


def test_failed_link_keeps_a_long_chain_for_its_redrive(task, add, ran, make_worker):
    @task
    def fragile():
        ran.append("attempt")
        return 0 // (len(ran) - 1)

    result = chain(fragile.s(), *(add.s(1) for _ in range(30))).delay()
    finish(make_worker("celery"))

    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()

    assert result.result == 30


# Waiting


@has_notifier
@pytest.mark.parametrize("end", ["SUCCESS", "FAILURE", "REVOKED"])
@pytest.mark.not_on_libsql("there is no notifier")
def test_notifier_ends_the_wait_of_get(add, fail, monkeypatch, end):
    monkeypatch.setattr(backend, "poll_pause", lambda waited: 10 * PATIENCE)
    monkeypatch.setattr(waiting, "LINGER", 10 * PATIENCE)
    monkeypatch.setattr(waiting, "_watchers", watchers := {})
    monkeypatch.setattr(BY_VENDOR[connection.vendor], "is_awaited", lambda _: True)
    result = (fail if end == "FAILURE" else add).delay(1, 1)
    caller = Running(lambda: result.get(interval=10 * PATIENCE, propagate=False))
    wait_until(lambda: any(w._announce_at for w in list(watchers.values())), "the listener")
    (watcher,) = watchers.values()

    result.revoke() if end == "REVOKED" else drain()
    assert caller.end() is None

    monkeypatch.setattr(waiting, "LINGER", 0)
    watcher._wakeup.notify()
    wait_until(lambda: not watchers, "the listener to end")
    assert result.state == end

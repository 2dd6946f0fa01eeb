"""Runs, children, events and the sweep on concurrent connections, interleaved step by step."""

import random
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

from django_mqlite import LockLost
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations.store.dead_letters.postgresql import PostgreSQLDeadLetters
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement, settle_message
from django_mqlite.store.base.postgresql_locks import (
    LOCK_MESSAGES_TO_DELETE,
    LOCK_MESSAGES_TO_UPDATE,
)
from django_mqlite.store.settle.postgresql import PostgreSQLSettle
from django_mqlite.testing import drain
from django_mqlite.transactions import TransactionConflict
from django_mqlite.types import Completion
from django_mqlite.worker.inline.worker import deliver
from django_mqlite.workflows import Call, batch, cancel, resume, send
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.store.postgresql import PostgreSQLSteps as SQL  # noqa: N814
from django_mqlite.workflows.sweep import sweep
from tests.support.engines import Running, execute
from tests.support.operations import activate, claim_ids, claim_one, reap
from tests.support.reads import reads
from tests.support.subsets import short_and_long
from tests.workflows.racing import (
    Paused,
    child_states,
    deliver_next,
    delivery,
    drain_inbox,
    echo,
    fail_once,
    fan_out,
    fragile,
    left_open,
    listen,
    nested,
    receive,
    split,
    stored,
    waiting,
    write,
)

pytestmark = [
    pytest.mark.postgresql_only("interleaves transactions"),
    pytest.mark.django_db(transaction=True),
]

KEPT = Completion(retain_ms=60_000, result="0")


@pytest.fixture(autouse=True)
def conflicts(default_queue, monkeypatch):
    """Fail after a deadlock, even one that was retried, and if the test's connection waits."""
    reasons, init = [], TransactionConflict.__init__

    def note(error, reason):
        reasons.append(reason)
        init(error, reason)

    monkeypatch.setattr(TransactionConflict, "__init__", note)
    execute(connection, "SET lock_timeout = '2s'")
    yield reasons
    connection.close()
    assert reasons == []


def sweep_once(limit=100):
    return sweep("default", limit=limit)


def suspended(task, *args):
    run = task.enqueue(*args)
    deliver_next()
    return run


def ending(run):
    """Drain the queue; return the value of the run, or the reason why it is a dead letter."""
    drain()
    message = stored(run)
    assert message.state in ("completed", "dead_lettered")
    return message.dead_letter_reason or message.result


def redrive(*ids):
    assert DeadLetter.objects.redrive(ids) == len(ids)


# Children end


def test_last_two_children_that_see_each_other_as_open_wake_the_run():
    run = suspended(fan_out, 2)
    children = [Paused(delivery(), after=PostgreSQLSettle.RETAIN) for _ in range(2)]

    assert [child.finish() for child in children] == [None, None]

    assert stored(run).state == "active"
    assert ending(run) == [0, 1]


def test_settles_with_children_of_two_runs_do_not_wait_for_each_other():
    runs = [fan_out.enqueue(2) for _ in range(2)]
    deliver_next(2)
    a1, a2, b1, b2 = Message.objects.claim("default", limit=4)

    other = left_open(*(partial(settle_message, "default", child, KEPT) for child in (a1, b1)))
    with transaction.atomic():
        assert all(settle_message("default", child, KEPT) for child in (b2, a2))
    sweep_once()
    assert [stored(run).state for run in runs] == ["deferred"] * 2
    other.commit()

    assert [ending(run) for run in runs] == [[0, 0]] * 2


NEWS = {
    "child": (partial(fan_out.enqueue, 1), lambda run: deliver_next(), [0]),
    "event": (listen.enqueue, lambda run: send(run, "event", 7), 7),
    "received event": (receive.enqueue, lambda run: send(run, "event", 7), 7),
    "cancel": (listen.enqueue, cancel, "Cancelled"),
}


@pytest.mark.parametrize("news", NEWS)
@pytest.mark.parametrize("next_statement", ["lock", "commit"])
def test_news_during_a_suspension_is_not_missed(news, next_statement):
    start, arrive, expected = NEWS[news]
    run = start()
    lock = LOCK_MESSAGES_TO_UPDATE if news == "received event" else SQL.SUSPEND
    moment = {"before": lock} if next_statement == "lock" else {"after": SQL.SUSPEND}
    suspension = Paused(delivery(), **moment)

    arrive(run)
    sweep_once()
    assert suspension.finish() is None

    assert ending(run) == expected


# Events


@pytest.mark.rule("26.39")
@pytest.mark.parametrize("first", ["sender", "restart"])
def test_event_during_a_restart_keeps_its_place(first):
    run = drain_inbox.enqueue()
    append = partial(send, run, "event", append=True)
    append(1)

    if first == "sender":
        worker = Paused(delivery(), before=LOCK_MESSAGES_TO_DELETE)
        sender = left_open(partial(append, 2))
        worker.resume()
        worker.wait_for_lock()
        sender.commit()
        assert worker.end() is None
    else:
        worker = Paused(delivery(), after=SQL.RESTART)
        sender = waiting(partial(append, 2))
        assert (worker.finish(), sender.end()) == (None, True)
    append(3)

    assert ending(run) == [1, 2, 3]


def test_send_in_a_long_transaction_delays_no_claim_renewal_or_step():
    run = listen.enqueue()
    sender = left_open(partial(send, run, "event", 7))

    message = claim_one("default")
    assert Message.objects.renew_many([message]) == [True]
    worker = waiting(partial(deliver, message, {}, "default"))  # it has reached the wait
    assert Message.objects.renew_many([message]) == [True]
    assert Step.objects.exclude(kind="state").get().name == "begin"

    assert sender.commit() is True
    assert worker.end() is None
    assert ending(run) == 7


@pytest.mark.parametrize(("commits", "expected"), [(True, 7), (False, "WaitTimeout")])
def test_timeout_waits_for_an_event_that_came_first(clock, commits, expected):
    run = suspended(listen, 60)
    sender = left_open(partial(send, run, "event", 7))
    clock.advance(60)
    assert activate() == 1

    worker = waiting(delivery())
    sender.commit() if commits else sender.roll_back()
    worker.end()

    assert ending(run) == expected


def test_event_is_refused_if_the_timeout_came_first(clock):
    run = suspended(listen, 60)
    clock.advance(60)
    assert activate() == 1
    worker = Paused(delivery(), after=SQL.END)

    sender = waiting(partial(send, run, "event", 7))
    worker.finish()

    assert sender.end() is False
    assert ending(run) == "WaitTimeout"


def test_only_the_first_of_two_concurrent_events_counts():
    run = suspended(listen)
    first = left_open(partial(send, run, "event", 1))

    second = waiting(partial(send, run, "event", 2))

    assert (first.commit(), second.end(), ending(run)) == (True, False, 1)


def test_event_that_commits_after_the_run_has_suspended_is_received():
    run = receive.enqueue()
    sender = left_open(partial(send, run, "event", 7))

    deliver_next()
    assert (stored(run).state, sender.commit()) == ("deferred", True)

    assert ending(run) == 7


REQUESTS = {"send": lambda run: send(run, "event"), "cancel": cancel}


def complete_and_delete(message):
    assert settle_message("default", message, Completion(retain_ms=0))


def discard_and_purge(message):
    assert Message.objects.discard(message.pk)
    assert DeadLetter.objects.purge([message.pk]) == 1


@pytest.mark.parametrize("request_", REQUESTS)
@pytest.mark.parametrize(
    "end",
    [discard_and_purge, lambda message: settle_message("default", message, KEPT)],
    ids=["purge", "completion"],
)
def test_request_to_a_run_that_is_ending_is_refused(request_, end):
    run = listen.enqueue()
    ender = left_open(partial(end, claim_one("default")))

    sender = waiting(partial(REQUESTS[request_], run))
    ender.commit()

    assert sender.end() is False
    assert not Step.objects.exists()


@pytest.mark.parametrize("request_", REQUESTS)
@pytest.mark.parametrize("end", [discard_and_purge, complete_and_delete])
def test_deletion_of_a_run_waits_for_a_request_and_deletes_its_row(request_, end):
    run = listen.enqueue()
    message = claim_one("default")
    sender = left_open(partial(REQUESTS[request_], run))

    ender = waiting(partial(end, message))
    assert sender.commit() is True
    ender.end()

    assert not Step.objects.exists()


# The lease


def test_atomic_step_that_lost_its_lease_has_no_effect(clock):
    run = write.enqueue()
    worker = Paused(delivery(), before=SQL.RECORD)
    clock.advance(3_600)
    assert len(reap()) == 1
    clock.advance(3_600)
    activate()
    successor = delivery()

    assert isinstance(worker.finish(), LockLost)
    assert (Group.objects.count(), Step.objects.filter(kind="step").count()) == (0, 0)

    assert successor() is None
    assert (ending(run), Group.objects.count()) == ("effect", 1)


def test_lease_is_not_released_while_its_step_commits(clock):
    run = write.enqueue()
    worker = Paused(delivery(), after=SQL.RECORD)
    clock.advance(3_600)

    assert reap() == []
    worker.finish()

    assert (ending(run), Group.objects.count()) == ("effect", 1)


# Cancel and discard


@pytest.mark.parametrize("moment", ["before", "after"])
def test_children_that_are_added_during_a_cancel_are_discarded(moment):
    run = fan_out.enqueue(2)
    worker = Paused(delivery(), **{moment: SQL.RECORD})

    assert cancel(run)
    sweep_once()
    assert worker.finish() is None

    assert (ending(run), child_states(run)) == ("Cancelled", ["failed"] * 2)


def test_replacing_a_unique_run_does_not_deadlock_with_an_enqueue():
    remind = listen.using(unique="key", debounce=60)
    old = remind.enqueue()

    with transaction.atomic():
        cancel(old)
        other = waiting(remind.enqueue)
        new = remind.enqueue()

    assert other.end().id == new.id != old.id


def test_gather_after_a_discard_stores_nothing():
    run = fan_out.enqueue(2)
    worker = Paused(delivery(), before=SQL.RECORD)

    assert run.discard()

    assert isinstance(worker.finish(), LockLost)
    assert (Message.objects.count(), Step.objects.exclude(kind="state").count()) == (1, 0)


def test_discard_during_a_gather_reaches_its_children():
    run = fan_out.enqueue(2)
    worker = Paused(delivery(), after=SQL.RECORD)

    operator = waiting(run.discard)
    worker.finish()
    assert operator.end()

    assert (ending(run), child_states(run)) == ("Discarded", ["failed"] * 2)


def test_discard_during_the_end_of_a_gather_keeps_its_record():
    run = suspended(fan_out, 1)
    deliver_next()
    worker = Paused(delivery(), after=SQL.FINISH)

    operator = waiting(run.discard)
    worker.finish()
    operator.end()  # before or after the completion

    assert Step.objects.get(kind="gather").state == "done"


def test_gather_does_not_end_after_a_discard():
    run = suspended(fan_out, 1)
    deliver_next()
    late = delivery()
    operator = left_open(run.discard)

    worker = waiting(late)
    operator.commit()

    assert isinstance(worker.end(), LockLost)
    assert Step.objects.get(kind="gather").state == "open"


@pytest.mark.parametrize(("stop", "reason"), [(cancel, "Cancelled"), (None, "Discarded")])
def test_siblings_that_are_added_while_the_batch_stops_are_discarded(stop, reason):
    run = batch([Call(split)])
    member = Paused(delivery(), after=PostgreSQLSettle.RETAIN)

    assert stop(run) if stop else run.discard()
    sweep_once()
    assert member.finish() is None

    assert (ending(run), child_states(run)) == (reason, ["done", "failed", "failed"])


def test_member_that_the_sweep_has_discarded_adds_no_siblings():
    run = batch([Call(split)])
    member = Paused(delivery(), after=SQL.ADD_CHILDREN)

    run.discard()
    sweep_once()

    assert isinstance(member.finish(), LockLost)
    assert (child_states(run), Message.objects.count()) == (["failed"], 2)


def test_purge_of_a_batch_waits_for_siblings_and_deletes_their_rows():
    run = batch([Call(split)])
    member = Paused(delivery(), after=PostgreSQLSettle.RETAIN)

    operator = waiting(partial(discard_and_purge, stored(run)))
    assert member.finish() is None
    operator.end()

    assert not Step.objects.exists()


def test_member_of_a_batch_that_is_being_purged_adds_no_siblings():
    run = batch([Call(split)])
    late = delivery()
    operator = left_open(partial(discard_and_purge, stored(run)))

    member = waiting(late)
    operator.commit()

    assert member.end() is not None
    assert (Message.objects.count(), Step.objects.count()) == (1, 0)


# Redrives


def with_failed_child(task=fragile, deliveries=1):
    run = suspended(task)
    deliver_next(deliveries)
    sweep_once()
    return run, DeadLetter.objects.get().pk


def test_step_waits_for_a_child_whose_redrive_came_first():
    run, child = with_failed_child()
    operator = left_open(partial(redrive, child))

    worker = waiting(delivery())
    operator.commit()

    assert worker.end() is None
    assert ending(run) == "repaired"


def test_redrive_does_not_reopen_a_child_whose_step_ended_first():
    run, child = with_failed_child()
    worker = Paused(delivery(), before=SQL.END)

    operator = waiting(partial(redrive, child))
    worker.finish()
    operator.end()

    assert (ending(run), child_states(run)) == ("StepFailed", ["failed"])


def test_bulk_redrive_waits_for_a_run_that_is_ending_the_step():
    _, child = with_failed_child()
    worker = Paused(delivery(), before=SQL.END)

    operator = waiting(DeadLetter.objects.filter(queue="default").retry)
    worker.finish()
    redriven = operator.end()

    # The run may already be a dead letter, which then waits for the child again.
    row = Step.objects.get(child=child)
    assert (redriven.moved_on, row.state) in (((child,), "failed"), ((), "open"))


def test_redriven_run_syncs_a_child_that_is_being_redriven():
    run, child = with_failed_child()
    deliver_next()
    operator = left_open(partial(redrive, child))
    redrive(run.id)

    worker = waiting(delivery())
    operator.commit()

    assert worker.end() is None
    assert ending(run) == "repaired"


def in_doubt(**options):
    run = suspended(fan_out.using(**options), 1)
    Message.objects.discard(claim_one("default").pk)
    drain()
    return stored(run)


def test_second_decision_waits_for_the_first_and_changes_nothing():
    run = in_doubt()
    first = Paused(partial(resume, run, "done", 7), before=PostgreSQLDeadLetters.REDRIVE)

    second = waiting(partial(resume, run, "failed"))

    assert (first.finish(), second.end()) == (True, False)
    drain()
    assert Message.objects.get(pk=run.pk).result == [7]


def test_decision_does_not_deadlock_with_the_redrive_of_a_unique_run():
    run = in_doubt(unique="order")
    decision = Paused(partial(resume, run, "done", 7), after=LOCK_MESSAGES_TO_UPDATE)

    operator = waiting(partial(DeadLetter.objects.redrive, [run.pk]))

    assert (decision.finish(), operator.end()) == (True, 0)


def test_discard_of_a_queue_does_not_deadlock_with_a_run_that_syncs():
    run, child = with_failed_child()
    deliver_next()
    redrive(child)
    redrive(run.id)
    worker = Paused(delivery(), after=SQL.SYNC_REDRIVEN)

    operator = waiting(Message.objects.filter(queue="default").discard)
    worker.finish()

    assert operator.end() == 2
    assert (ending(run), child_states(run)) == ("Discarded", ["failed"])


def test_sweep_does_not_wait_for_the_redrive_of_a_grandchild():
    run, grandchild = with_failed_child(nested, deliveries=2)
    operator = left_open(partial(redrive, grandchild))

    run.discard()
    sweep_once()

    assert child_states(run) == ["failed"]
    operator.commit()


# Long transactions


def hold_row(id):
    return left_open(lambda: Message.objects.select_for_update().get(pk=id))


def with_ended_child():
    """Return a run that only the reaper's sweep will wake."""
    run = batch([Call(fail_once.using(priority=1))])
    claim_one("default").reject("Broken")
    return run


@pytest.mark.usefixtures("new_tables")
def test_run_in_use_costs_the_sweep_little_and_is_woken_later():
    held = batch([Call(echo, 0)] * 200)
    Message.objects.filter(pk__in=claim_ids("default", limit=200)).discard()
    other = with_ended_child()
    holder = hold_row(stored(held).pk)

    with reads() as statements:
        sweep_once(limit=1)

    assert (stored(held).state, stored(other).state) == ("deferred", "active")
    assert max(read.rows for read in statements if "LIMIT" in read.sql) < 1_000
    holder.commit()
    sweep_once(limit=1)
    assert stored(held).state == "active"


def test_stopped_runs_with_children_in_use_do_not_starve_the_sweep():
    stopped = [batch([Call(echo, 0)]) for _ in range(3)]
    children = Step.objects.filter(kind="child").values_list("child", flat=True)
    holders = [hold_row(child) for child in children]
    assert all(run.discard() for run in stopped)
    other = with_ended_child()

    sweep_once(limit=2)

    assert stored(other).state == "active"
    for holder in holders:
        holder.commit()
    assert [(ending(run), child_states(run)) for run in stopped] == [("Discarded", ["failed"])] * 3


def hold_group(name):
    return left_open(partial(echo.using(group_id=name).enqueue, "follower"))


def test_run_whose_group_is_in_use_is_woken_later_and_keeps_its_place():
    run = suspended(fan_out.using(group_id="orders"), 1)
    producer = hold_group("orders")

    deliver_next()
    sweep_once()
    assert stored(run).state == "deferred"
    producer.commit()
    sweep_once()

    assert claim_ids("default") == [stored(run).pk]


def test_children_whose_group_is_in_use_are_discarded_later():
    run = suspended(fan_out, 2, "pages")
    producer = hold_group("pages")

    run.discard()
    sweep_once()
    assert child_states(run) == ["open"] * 2
    follower = producer.commit()
    sweep_once()

    assert child_states(run) == ["failed"] * 2
    assert claim_ids("default") == [stored(follower).pk]


def test_suspension_locks_its_group_before_the_run():
    run = listen.using(group_id="orders").enqueue()
    late = delivery()
    producer = hold_group("orders")

    worker = waiting(late)
    execute(connection, "SELECT FROM mqlite_messages FOR UPDATE NOWAIT")
    producer.commit()

    assert worker.end() is None
    assert stored(run).state == "deferred"


# Options of the connection

REPEATABLE_READ = {"isolation_level": 3}


@pytest.fixture
def configure(monkeypatch):
    def configure(options):
        monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)
        connection.close()

    return configure


def test_suspension_sees_the_newest_commits_under_repeatable_read(configure):
    configure(REPEATABLE_READ)

    test_news_during_a_suspension_is_not_missed("event", "lock")


def test_event_from_an_old_snapshot_cannot_replace_the_timeout(configure, conflicts, clock):
    configure(REPEATABLE_READ)
    run = suspended(listen, 60)
    sender = Paused(transaction.atomic(lambda: send(run, "event", 7)), before=SQL.SEND)
    clock.advance(60)
    assert ending(run) == "WaitTimeout"

    with pytest.raises(TransactionConflict):
        sender.finish()

    conflicts.clear()
    assert Step.objects.get(name="event").state == "timed_out"


def test_sweep_clears_a_row_that_a_purge_with_an_old_snapshot_has_missed(configure):
    configure(REPEATABLE_READ)
    run = listen.enqueue()
    message = stored(run)
    purge = transaction.atomic(lambda: discard_and_purge(message))
    operator = Paused(purge, after=LOCK_MESSAGES_TO_UPDATE)
    assert cancel(run)
    operator.finish()

    assert (sweep_once(), sweep_once()) == (1, 0)


@pytest.mark.parametrize(
    "options",
    [REPEATABLE_READ, {"server_side_binding": True, "prepare_threshold": 0}],
    ids=["repeatable read", "server-side binding"],
)
def test_every_kind_of_step_works_with_other_options(configure, options):
    configure(options)
    runs = [nested.enqueue(), write.enqueue(), listen.enqueue(60), listen.enqueue()]
    runs += [batch([Call(split)]), batch([Call(echo.using(run_after=60), 0)])]
    drain()

    redrive(runs[0].id)
    assert all([send(runs[2], "event", 7), cancel(runs[3]), cancel(runs[5])])

    expected = ["repaired", "effect", 7, "Cancelled", None, "Cancelled"]
    assert [ending(run) for run in runs] == expected
    assert child_states(runs[4]) == ["done"] * 3


# Many at once


@pytest.mark.parametrize("count", short_and_long(30, 300))
def test_no_run_is_stuck_if_six_connections_complete_children_in_batches(count):
    runs = [fan_out.using(priority=-1).enqueue(4) for _ in range(count)]

    def work(seed):
        chance = random.Random(seed)
        while True:
            claimed = Message.objects.claim("default", limit=chance.randint(1, 8))
            chance.shuffle(claimed)
            children = [Settlement(message, KEPT) for message in claimed if message.reply_to]
            assert all(settle_and_claim("default", children, [], limit=0, worker="w")[0])
            for parent in (message for message in claimed if not message.reply_to):
                assert deliver(parent, {}, "default") is None
            if not sweep_once() and not claimed:
                return

    threads = [Running(work, seed) for seed in range(6)]
    assert [thread.end() for thread in threads] == [None] * 6

    assert [ending(run) for run in runs] == [[0] * 4] * count

"""Bugs that were reported in other systems, each in the situation in which it appeared."""

from datetime import timedelta

import pytest
from django.db import connection, transaction

from django_mqlite import LockLost
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.upkeep.retention import prune_completed
from django_mqlite.testing import drain
from django_mqlite.types import Completion
from django_mqlite.workflows import StepFailed, WaitTimeout, batch, send
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.sweep import sweep
from tests.support.runs import (
    broken,
    child,
    children_of,
    claim,
    counting,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    fail,
    failure_of,
    lose_leases,
    message_of,
    nested,
    note,
    noted,
    redrive,
    start,
    value_of,
)


def test_member_that_runs_twice_at_shutdown_is_counted_once():
    """sidekiq/sidekiq#4361: the count fell to -1, and the callback never ran."""
    batch([noted("a")], then=counting())
    first = claim()
    lose_leases()
    second = claim()

    deliver(second)
    deliver(first)
    drain()

    assert done == ["a", "a", (1, 0)]


def test_member_that_runs_twice_does_not_stand_in_for_another():
    """celery/django-celery-results#397: the chord was deleted before its last member had ended."""
    batch([noted("a"), noted("b")], then=counting())
    first = claim()
    lose_leases()
    second, slow = claim(), claim()

    deliver(first)
    deliver(second)
    assert drain() == []
    deliver(slow)
    drain()

    assert done == ["a", "a", "b", (2, 0)]


def test_members_that_deployments_kill_do_not_hang_the_batch():
    """sidekiq/sidekiq#5143: killed members were never counted."""
    batch([noted("lost", max_attempts=1), noted("again")], then=counting())
    claim(), claim()

    lose_leases()
    drain()

    assert done == ["again", (1, 1)]


def test_members_that_end_together_make_the_callback_due_once():
    """bensheldon/good_job#832: each of them saw a finished batch and enqueued the callback."""
    batch([noted("a")] * 5, then=counting())
    members = [claim() for _ in range(5)]
    with transaction.atomic():
        for member in members:
            settle_message("default", member, Completion(result="null", retain_ms=1))

    for _ in range(5):  # each member's worker sweeps, also after the callback has started
        sweep("default", limit=1)
        for callback in Message.objects.claim("default"):
            note("claimed")
            running = callback
    deliver(running)

    assert (drain(), done) == ([], ["claimed", (5, 0)])


def test_batch_ends_although_no_member_woke_it(monkeypatch):
    """rails/solid_queue#142: a few batches never finished, because each member saw another open."""
    monkeypatch.setattr(
        "django_mqlite.workflows.steps.child_delivery.wake_parents", lambda *args: None
    )
    result = batch([noted("a"), noted("b")], then=counting())
    deliver(), deliver()
    assert message_of(result).state == "deferred"

    drain()  # runs the reaper's sweep

    assert done == ["a", "b", (2, 0)]


def test_callback_waits_for_a_member_that_is_adding_siblings():
    """breamware/sidekiq-batch#69: the first sibling ended the batch before the second was added."""

    def split(context):
        for name in "ab":
            context.batch.add([noted(name)])
            assert drain() == []

    batch([child(split)], then=counting())
    drain(raise_errors=True)

    assert done == ["a", "b", (3, 0)]


def test_empty_nested_batch_ends():
    """sidekiq/sidekiq#5455: its parent waited for it forever."""
    empty = [nested(lambda flow: flow.gather("none", [])), child(lambda c: c.batch.add([]))]
    batch(empty, then=counting())

    drain(raise_errors=True)

    assert done == [(2, 0)]


def test_member_that_succeeds_on_retry_does_not_fail_the_batch():
    """bensheldon/good_job#1243: the error of the first attempt counted."""
    batch([child(lambda context: note("a") if done else fail())], then=counting())

    drain()

    assert done == ["failure", "a", (1, 0)]


@pytest.mark.parametrize("kind", ["batch", "gather"])
def test_interrupted_creation_leaves_nothing_to_wait_for(kind):
    """celery/celery#1700: the chord polled forever for members that were never sent."""

    def interrupt(execute, sql, *args):
        if "INSERT INTO mqlite_steps" in sql and "'child'" in sql:
            raise SystemExit
        return execute(sql, *args)

    calls = [noted("a"), noted("b")]
    with connection.execute_wrapper(interrupt):
        if kind == "batch":
            with pytest.raises(SystemExit):
                batch(calls, then=counting())
        else:
            start(lambda flow: note("".join(flow.gather("all", calls))))
            assert isinstance(deliver(), SystemExit)
    assert (Message.objects.count(), Step.objects.exclude(kind="state").count()) == (
        kind == "gather",
        0,
    )

    drain()
    assert done == ([] if kind == "batch" else ["a", "b", "ab"])


def test_failure_in_a_nested_chain_ends_the_outer_chord():
    """celery/celery#9674: the chord waited for the rest of the chain."""
    broken.add("b")
    chain = nested(lambda flow: [flow.call(name, noted(name)) for name in "abc"])
    run = start(lambda flow: flow.gather("chord", [chain, noted("other")]))

    drain()

    assert done == ["other", "a"]
    assert "in 1 of 2 calls: StepFailed in #" in failure_of(run)


def test_pruned_dependency_still_counts(clock):
    """oban-bg/oban#722: the workflow waited for a finished job that had been pruned."""
    year = timedelta(days=365)
    run = start(lambda flow: flow.gather("all", [noted("a"), noted("b", run_after=year)]))
    drain()

    clock.advance(year)
    assert prune_completed("default", limit=10) == 1
    drain()

    assert value_of(run) == ["a", "b"]


def test_timeout_stays_a_timeout_in_later_deliveries(clock):
    """earendil-works/absurd#138: the timeout was not recorded, and a false event followed."""

    def flow_of(flow):
        try:
            note(flow.wait("paid", 60))
        except WaitTimeout:
            note("timeout")
        flow.sleep("pause", 60)

    run = start(flow_of)
    for _ in range(2):
        drain()
        clock.advance(60)
    assert not send(run, "paid", "late")
    drain()

    assert done == ["timeout", "timeout"]


def test_event_just_before_the_wait_is_not_missed():
    """inngest/inngest#1433: the response to a step arrived before the run waited for it."""

    def flow_of(flow):
        flow.step("request", send, flow.id, "response", "quick")
        return flow.wait("response", 60)

    run = start(flow_of)

    assert (len(drain()), value_of(run)) == (1, "quick")


def test_resuming_does_not_enqueue_a_child_again():
    """hatchet-dev/hatchet#4043: a child ran three times."""

    def flow_of(flow):
        try:
            return flow.call("child", noted("child", run_after=60))
        finally:
            if not broken:  # the worker dies between the record and the suspension
                broken.add("worker")
                lose_leases()

    run = start(flow_of)
    assert isinstance(deliver(), LockLost)
    drain()
    (pk,) = children_of(run)
    Message.objects.activate(run.id)
    drain()
    run.discard()
    redrive(run)
    Message.objects.run_now(pk)
    drain()

    assert (value_of(run), done, children_of(run)) == ("child", ["child"], [pk])


def test_upgrade_does_not_strand_a_waiting_run():
    """czpython/druks#619: runs were bound to a hash of the code that had started them."""
    run = start(lambda flow: [flow.step("charge", note, "charge"), flow.wait("packed")])
    drain()

    def upgraded(flow):
        flow.step("audit", note, "audit")
        flow.step("charge", note, "charge again")
        return flow.step("ship", note, flow.wait("packed"))

    deploy(run, upgraded)
    send(run, "packed", "parcel")
    drain()

    assert (value_of(run), done) == ("parcel", ["charge", "audit", "parcel"])


def test_step_whose_failure_the_workflow_catches_is_logged(caplog):
    def flow_of(flow):
        with pytest.raises(StepFailed):
            flow.step("charge", fail)

    run = start(flow_of, max_attempts=1)

    drain()

    assert value_of(run) is None
    (record,) = [
        record for record in caplog.records if "step 'charge' has failed" in record.message
    ]
    assert (record.levelname, record.exc_info[0]) == ("WARNING", OSError)

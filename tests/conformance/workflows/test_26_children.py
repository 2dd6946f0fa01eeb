"""26 The children of a step, the members of a batch, and redrives."""

from datetime import timedelta
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction

from django_mqlite.exceptions import QueueNotFound, RedriveRefused
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, abatch, batch, cancel, send
from django_mqlite.workflows.models import Step
from tests.support.runs import (
    ATTEMPTS,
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
    message_of,
    nested,
    note,
    noted,
    rare,
    redrive,
    start,
    steps_of,
    value_of,
)


def outcomes_of(*calls):
    """Return a workflow whose value is the value or the error of each call."""

    def flow_of(flow):
        try:
            return flow.gather("all", calls)
        except StepFailed as error:
            return [outcome.error or outcome.value for outcome in error.outcomes]

    return flow_of


def adding(*calls, then=lambda: None, **options):
    return child(lambda context: [context.batch.add(calls), then()][1], **options)


@pytest.mark.rule("26.11")
def test_gather_stores_all_children_or_none_and_only_once(make_queue):
    run = start(outcomes_of(noted(1), noted(2, queue_name="later")))

    assert isinstance(deliver(), QueueNotFound)
    assert (steps_of(run), Message.objects.count()) == ({}, 1)

    make_queue("later")
    drain("default")
    Message.objects.activate(run.id)
    drain("default", "later")
    assert (value_of(run), done) == ([1, 2], [1, 2])


@pytest.mark.rule("26.11")
def test_gather_without_children_returns_at_once():
    run = start(outcomes_of())

    assert (len(drain()), value_of(run)) == (1, [])


@pytest.mark.rule("26.12")
@pytest.mark.parametrize(
    ("end", "state", "outcome"),
    [
        (lambda pk: deliver(), "done", "value"),
        (lambda pk: claim().reject("Broken", "for good"), "failed", "Broken: for good"),
        (Message.objects.discard, "failed", "Discarded"),
        (lambda pk: Message.objects.claim_and_delete("default"), "failed", "Deleted"),
    ],
    ids=["completed", "rejected", "discarded", "deleted"],
)
def test_outcome_is_recorded_in_the_transaction_that_ends_the_child(end, state, outcome):
    run = start(outcomes_of(noted("value")))
    deliver()
    (pk,) = children_of(run)

    end(pk)

    assert Step.objects.get(child=pk).state == state
    drain()
    assert value_of(run)[0].startswith(outcome)


@pytest.mark.rule("26.12")
def test_rollback_of_a_childs_end_leaves_no_outcome():
    run = start(outcomes_of(noted(1)))
    deliver()
    (pk,) = children_of(run)

    with transaction.atomic():
        Message.objects.discard(pk)
        assert Step.objects.get(child=pk).state == "failed"
        transaction.set_rollback(True)
    drain()

    assert value_of(run) == [1]


@pytest.mark.rule("26.12")
def test_expired_child_has_failed(clock):
    run = start(outcomes_of(noted(1, ttl=10)))
    deliver()

    clock.advance(10)
    drain()

    assert (value_of(run)[0].partition(":")[0], done) == ("TTLExpired", [])


@pytest.mark.rule("26.12")
def test_failed_attempt_of_a_child_is_not_an_outcome():
    run = start(outcomes_of(child(lambda context: note("retried") if done else fail())))

    drain(retries=False)
    assert Step.objects.get(position=1).state == "open"

    drain()
    assert value_of(run) == ["retried"]


@pytest.mark.rule("26.13")
def test_gather_returns_values_in_the_order_of_the_calls(make_queue):
    async def coroutine(context):
        return await sync_to_async(note)("async")

    make_queue("other")
    inner = nested(lambda flow: flow.call("inner", noted("nested")))
    calls = [inner, noted("other", queue_name="other"), child(coroutine), noted(None, priority=9)]
    run = start(outcomes_of(*calls))

    drain("default", "other")

    assert value_of(run) == ["nested", "other", "async", None]
    assert done == [None, "async", "nested", "other"]


@pytest.mark.rule("26.13")
def test_gather_fails_with_every_outcome_after_its_last_child(clock):
    run = start(
        lambda flow: flow.gather("all", [child(lambda c: fail()), noted(2, run_after=9999)])
    )
    drain()
    assert message_of(run).state == "deferred"

    clock.advance(9999)
    with pytest.raises(StepFailed) as raised:
        drain(raise_errors=True)

    first, second = children_of(run)
    assert raised.value.outcomes == [
        (first, None, "OSError: down", "OSError"),
        (second, 2, None, None),
    ]
    assert failure_of(run) == f"StepFailed: step 'all' failed in 1 of 2 calls: OSError in #{first}"


@pytest.mark.rule("26.14")
def test_outcomes_outlive_the_children_and_end_with_the_run():
    broken.add(2)
    run = start(outcomes_of(noted(1), noted(2)))
    for _ in range(3):
        deliver()

    first, second = children_of(run)
    assert Message.objects.filter(pk=first, state="completed").delete()[0] == 1
    assert DeadLetter.objects.purge([second]) == 1
    drain()

    assert (value_of(run), Step.objects.filter(name="all").count()) == ([1, "Broken: 2"], 3)
    Message.objects.filter(message_id=run.id).delete()
    assert not Step.objects.exists()


@pytest.mark.rule("26.14")
@pytest.mark.parametrize("atomic", [False, True])
def test_values_reach_the_run_although_no_results_are_kept(settings, atomic):
    settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"RESULT_TTL": 0}}}
    start(lambda flow: note(flow.call("a", child(lambda context: 7, atomic=atomic))))
    batch([adding(noted("added"), atomic=atomic)], then=counting())

    drain(raise_errors=True)

    assert set(done) == {7, "added", (2, 0)}
    assert not Step.objects.exists()


async def adding_async(context):
    context.batch.add([noted("added")])


@pytest.mark.rule("26.15")
@pytest.mark.parametrize("kind", ["plain", "atomic", "async"])
def test_siblings_are_stored_with_the_members_completion(kind):
    def count_messages():
        note(Message.objects.count())

    member = adding(noted("added"), then=count_messages, atomic=kind == "atomic")
    result = batch([child(adding_async) if kind == "async" else member], then=counting())

    deliver()
    result.refresh()
    assert (result.batch.total, result.batch.succeeded, result.batch.pending) == (2, 1, 1)

    drain()
    assert done == [2, "added", (2, 0)][kind == "async" :]


@pytest.mark.rule("26.15")
@pytest.mark.parametrize("atomic", [False, rare(True)])
@pytest.mark.parametrize("trouble", ["error", "lost lease", rare("timeout")])
def test_member_that_does_not_complete_adds_nothing(clock, atomic, trouble):
    then = {
        "error": fail,
        "lost lease": lambda: clock.advance(timedelta(days=365)),
        "timeout": lambda: [clock.advance(11), fail()],
    }[trouble]
    timeout = 10 if trouble == "timeout" else None
    batch([adding(noted("added"), then=then, atomic=atomic, timeout=timeout)])

    assert deliver() is not None
    assert (Message.objects.count(), Step.objects.filter(position__gt=0).count()) == (2, 1)


@pytest.mark.rule("26.15", "26.40")
@pytest.mark.parametrize("atomic", [False, rare(True)])
@pytest.mark.parametrize("trouble", ["late", "bad value"])
def test_member_whose_function_returns_adds_its_calls(clock, atomic, trouble):
    then = object if trouble == "bad value" else lambda: clock.advance(11)
    batch([adding(noted("added"), then=then, atomic=atomic, timeout=10)], then=counting())

    drain()

    assert done == ["added", (2, 0)]


@pytest.mark.rule("26.15")
def test_values_of_siblings_follow_those_of_the_calls():
    run = start(
        outcomes_of(adding(noted(3), adding(noted(5), then=lambda: 4), then=lambda: 1), noted(2))
    )

    drain()

    assert value_of(run) == [1, 2, 3, 4, 5]


@pytest.mark.rule("26.15")
def test_nobody_but_a_running_member_can_add():
    batches = []

    def keep(context):
        batches.append(context.batch)

    def try_to_add(members):
        with pytest.raises(TypeError, match="Only a running member can add to its batch"):
            members.add([noted("added")])

    calls = [child(keep), nested(lambda flow: try_to_add(flow.context.batch))]
    result = batch(calls, then=child(lambda context: try_to_add(context.batch)))
    try_to_add(result.batch)
    drain(raise_errors=True)
    try_to_add(batches[0])

    assert (value_of(result), done) == (None, [])


@pytest.mark.rule("26.16")
@pytest.mark.parametrize(("members", "counts"), [("", (0, 0)), ("ab", (2, 0)), ("axx", (1, 2))])
def test_callback_runs_once_after_all_members(members, counts):
    broken.add("x")
    result = batch(map(noted, members), then=counting(priority=9))

    deliveries = drain()

    assert done == [*members.replace("x", ""), counts]
    assert [message.message_id for message in deliveries].count(result.id) == 1


@pytest.mark.rule("26.16")
@pytest.mark.rule("26.23")
@pytest.mark.parametrize("kind", ["plain", rare("atomic"), rare("async"), rare("workflow")])
def test_callback_that_is_woken_early_still_waits(clock, kind):
    def report(context):
        return note(context.batch.outcomes()[0].value)

    async def report_async(context):
        assert context.batch.succeeded == 1
        return note((await context.batch.aoutcomes())[0].value)

    then = {
        "plain": child(report, ttl=10),
        "atomic": child(report, atomic=True),
        "async": child(report_async),
        "workflow": nested(lambda flow: [flow.sleep("pause", 0), report(flow.context)][1]),
    }[kind]
    result = async_to_sync(abatch)([noted("member", run_after=60)], then=then)

    assert Message.objects.activate(result.id)
    drain(raise_errors=True)
    assert done == []

    clock.advance(60)
    drain(raise_errors=True)
    assert (value_of(result), done) == ("member", ["member", "member"])


@pytest.mark.rule("26.16")
@pytest.mark.any_database
def test_callback_is_retried_and_redriven_without_its_members():
    broken.add("x")
    result = batch([noted("a"), noted("x")], then=child(lambda context: fail()))
    drain()

    broken.clear()
    redrive(result)
    drain()

    assert done == ["a"] + ["failure"] * 2 * ATTEMPTS


@pytest.mark.rule("26.16")
@pytest.mark.any_database
def test_batch_without_a_callback_ends_in_a_queue_that_needs_groups(make_queue):
    make_queue("groups", ordering_mode="group_fifo")
    result = batch([noted(name, queue_name="groups", group_id="g") for name in "ab"])

    drain("groups", raise_errors=True)

    assert (value_of(result), result.batch.succeeded, done) == (None, 2, ["a", "b"])


@pytest.mark.rule("26.16")
def test_repeated_message_id_of_a_callback_repeats_no_member():
    Queue.objects.configure("default", dedup_window=60)
    calls, then = [noted("a")], counting(message_id="import-7")

    first, second = batch(calls, then=then), batch(calls, then=then)
    drain()

    assert (first.id, second.batch.total, done) == (second.id, 1, ["a", (1, 0)])


@pytest.mark.rule("26.17")
@pytest.mark.parametrize("moment", ["a sibling is open", "the run is due"])
def test_child_that_is_redriven_in_time_is_waited_for(moment):
    broken.add(1)
    run = start(outcomes_of(noted(1), noted(2)))
    for _ in range(2 + (moment == "the run is due")):
        deliver()

    broken.clear()
    redrive(children_of(run)[0])
    drain()

    assert value_of(run) == [1, 2]


@pytest.mark.rule("26.17")
def test_child_that_is_redriven_too_late_changes_nothing():
    broken.add(1)
    run = start(lambda flow: [outcomes_of(noted(1))(flow), flow.wait("go")][0])
    drain()

    broken.clear()
    redrive(*children_of(run))
    assert len(drain()) == 1
    send(run, "go")
    drain()

    assert (value_of(run), done) == (["Broken: 1"], [1])


@pytest.mark.rule("26.17")
@pytest.mark.any_database
def test_member_that_is_redriven_too_late_cannot_add():
    broken.add("split")
    result = batch([adding(noted("added"), then=partial(note, "split"))], then=counting())
    drain()

    broken.clear()
    redrive(*children_of(result))
    drain()

    assert done == [(0, 1), "split"]
    assert "batch.add() came too late" in DeadLetter.objects.get().dead_letter_description


@pytest.mark.rule("26.22")
def test_redrive_resumes_at_the_failed_step():
    broken.add("b")
    run = start(lambda flow: [flow.step(name, note, name) for name in "abc"])
    drain()

    broken.clear()
    redrive(run)
    drain()

    assert value_of(run) == done == ["a", "b", "c"]


@pytest.mark.rule("26.22")
@pytest.mark.parametrize(
    "order", ["run", "together", rare("run, child"), rare("child, run"), "child ends"]
)
@pytest.mark.parametrize("depth", [1, rare(2)])
def test_redrive_repeats_each_failed_child_once(order, depth):
    broken.add(2)
    second = noted(2) if depth == 1 else nested(lambda flow: flow.call("inner", noted(2)))
    run = start(lambda flow: flow.gather("all", [noted(1), second]))
    drain()
    failed = children_of(run)[1]

    broken.clear()
    if order == "together":
        DeadLetter.objects.filter(queue="default").retry()
    if order.startswith("child"):
        redrive(failed)
    if order == "child ends":
        drain()
    if order != "together":
        redrive(run)
    if order == "run, child":
        redrive(failed)
    drain(raise_errors=True)

    assert value_of(run) == done == [1, 2]


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("kind", ["step", "call"])
def test_redrive_does_not_reopen_a_step_that_was_compensated(kind):
    def flow_of(flow):
        try:
            flow.step("a", note, "a") if kind == "step" else flow.call("a", noted("a"))
        except StepFailed:
            flow.step("undo", note, "undo")
            raise

    broken.add("a")
    run = start(flow_of)
    drain()

    broken.clear()
    redrive(run)
    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["undo"], "StepFailed")


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("reason", ["WaitTimeout", "Cancelled"])
def test_redrive_does_not_undo_a_timeout_or_a_cancellation(reason):
    run = start(lambda flow: flow.wait("a", 0))
    if reason == "Cancelled":
        cancel(run)
    drain()

    redrive(run)
    assert not send(run, "a")
    drain()

    assert failure_of(run).startswith(reason)


@pytest.mark.rule("26.22")
@pytest.mark.rule("26.25")
def test_redrive_reopens_a_gather_although_new_code_added_an_earlier_step():
    broken.add(1)
    run = start(lambda flow: flow.call("a", noted(1)))
    deliver()
    deploy(run, lambda flow: [flow.step("new", note, "new"), flow.call("a", noted(1))])
    drain()

    broken.clear()
    redrive(run)
    drain()

    assert value_of(run) == done == ["new", 1]


@pytest.mark.rule("26.22")
@pytest.mark.any_database
def test_redrive_keeps_the_failure_of_a_child_that_was_purged():
    broken.add(1)
    run = start(lambda flow: flow.call("a", noted(1)))
    drain()

    DeadLetter.objects.purge(children_of(run))
    redrive(run)
    drain()

    assert failure_of(run) == f"StepFailed: step 'a' failed: Broken in #{children_of(run)[0]}"


@pytest.mark.rule("26.22")
@pytest.mark.parametrize("kind", ["run", "batch"])
def test_redrive_that_would_change_the_id_is_refused(make_queue, kind):
    make_queue("other")
    run = start(lambda flow: None) if kind == "run" else batch([])
    run.discard()

    with pytest.raises(RedriveRefused, match="retry it in its own queue"):
        DeadLetter.objects.redrive([run.id], into="other")
    with pytest.raises(RedriveRefused):
        DeadLetter.objects.redrive_with(run.id, {"args": [], "kwargs": {}})

    assert Message.objects.get().state == "dead_lettered"


REFUSED = pytest.mark.parametrize(
    ("options", "cure"),
    [
        ({"unique": True}, "use .using(unique=False)"),
        ({"message_id": "7"}, "and no message_id"),
        ({"group_id": "own"}, "move one to another group or queue"),
    ],
    ids=["unique", "message_id", "group"],
)


@pytest.mark.rule("26.24")
@REFUSED
def test_gather_refuses_a_child_that_might_never_end(options, cure):
    Queue.objects.configure("default", dedup_window=60)
    run = start(outcomes_of(noted(1), noted(2, **options)), group_id="own")

    assert (len(drain()), Message.objects.count()) == (1, 1)
    assert failure_of(run).startswith("WorkflowError: Step 'all' is invalid: flow.gather()")
    assert cure in failure_of(run)


@pytest.mark.rule("26.24")
@REFUSED
def test_batch_refuses_a_member_that_might_never_end(options, cure):
    Queue.objects.configure("default", dedup_window=60)

    with pytest.raises(ValueError, match=r"^batch\(\)") as raised:
        batch([noted(1), noted(2, **options)], then=counting(group_id="own"))

    assert cure in str(raised.value)
    assert (Message.objects.count(), Step.objects.count()) == (0, 0)


@pytest.mark.rule("26.24")
def test_sibling_in_the_group_of_the_batch_fails_its_member_at_once():
    batch([adding(noted(1, group_id="own"))], then=counting(group_id="own"))

    assert (len(drain()), done) == (2, [(0, 1)])
    assert (
        "The batch is invalid: batch.add() would"
        in DeadLetter.objects.get().dead_letter_description
    )


@pytest.mark.rule("26.24")
@pytest.mark.any_database
def test_grandchild_in_the_group_of_the_run_is_refused():
    run = start(outcomes_of(nested(outcomes_of(noted(1, group_id="own")))), group_id="own")

    drain()

    assert "would wait behind its own run" in value_of(run)[0]


@pytest.mark.rule("26.24")
@pytest.mark.any_database
def test_run_in_a_strict_queue_needs_children_elsewhere(strict_queue):
    inside = start(outcomes_of(noted(1, queue_name="strict")), queue_name="strict")
    outside = start(outcomes_of(noted(2)), queue_name="strict")

    drain("strict", "default")

    assert "would wait behind its own run in queue 'strict'" in failure_of(inside)
    assert value_of(outside) == [2]


@pytest.mark.rule("26.24")
def test_unique_callback_is_refused():
    with pytest.raises(ValueError, match=r"cannot be unique, .*: use .using\(unique=False\)"):
        batch([noted(1)], then=counting(unique=True))

    assert not Message.objects.exists()


@pytest.mark.rule("26.12")
def test_member_that_completes_its_own_message_has_succeeded():
    batch([child(lambda context: context.message.complete())], then=counting())
    drain(raise_errors=True)

    assert done == [(1, 0)]

"""26 No child starts after its run was cancelled or discarded, however far the sweep has come."""

import pytest
from django.db import OperationalError

from django_mqlite import Retry, task
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.settle import NotStarted, settle_message
from django_mqlite.queue.lookup import message_of_task
from django_mqlite.testing import drain
from django_mqlite.worker.inline import worker as inline
from django_mqlite.workflows import Call, batch, cancel
from django_mqlite.workflows.recovery import cancellation
from django_mqlite.workflows.store.common import Steps
from django_mqlite.workflows.sweep import sweep
from tests.support.operations import overwrite
from tests.support.reads import cost_of
from tests.support.runs import (
    child,
    children_of,
    claim,
    default_queue,  # noqa: F401
    deliver,
    done,
    fail,
    failure_of,
    lose_leases,
    nested,
    note,
    noted,
    redrive,
    saga,
    start,
    value_of,
)
from tests.support.stepped_worker import make_worker  # noqa: F401

pytestmark = pytest.mark.rule("26.44")

KINDS = pytest.mark.parametrize("kind", ["batch", "gather", "compensating"])


@pytest.fixture
def late_sweep(monkeypatch):
    """Leave all children to the reaper, as cancel() does with most of a large batch."""
    monkeypatch.setattr(cancellation, "sweep_promptly", lambda using, runs: None)


@task(atomic=True)
def atomic_member():
    note("member")


def discard(run):
    return run.discard()


def fan_out(kind, calls):
    if kind == "batch":
        return batch(calls)
    run = start(lambda flow: flow.gather("all", calls), compensates=kind == "compensating")
    deliver()
    return run


def work_without_sweep():
    while claimed := inline.claim("default", "default", worker="test"):
        deliver(*claimed)


def ends_of_children(run):
    letters = DeadLetter.objects.filter(pk__in=children_of(run))
    return set(letters.values_list("dead_letter_reason", "delivery_count", "error_class"))


@KINDS
@pytest.mark.parametrize(("stop", "reason"), [(cancel, "Cancelled"), (discard, "Discarded")])
def test_child_does_not_start_before_the_sweep(late_sweep, kind, stop, reason):
    run = fan_out(kind, [noted("task"), nested(lambda flow: note("workflow")), noted("last")])

    assert stop(run)
    work_without_sweep()

    assert (done, failure_of(run).partition(":")[0]) == ([], reason)
    assert ends_of_children(run) == {("Discarded", 0, None)}


@pytest.mark.parametrize("stop", [cancel, discard])
def test_child_of_a_child_workflow_does_not_start(late_sweep, stop):
    inner = nested(lambda flow: flow.gather("all", [noted("a"), noted("b")]))
    run = start(lambda flow: flow.call("inner", inner))
    deliver()
    deliver()

    stop(run)
    work_without_sweep()

    assert done == []


@KINDS
def test_scheduled_child_does_not_start_when_it_is_due(late_sweep, kind):
    run = fan_out(kind, [noted("later", run_after=60)])
    cancel(run)

    assert Message.objects.run_now(children_of(run)[0])
    work_without_sweep()

    assert done == []


@KINDS
def test_child_that_was_given_back_does_not_start(kind):
    run = fan_out(kind, [noted("given back")])
    claimed = claim()
    cancel(run)
    drain()

    assert settle_message("default", claimed, NotStarted())
    work_without_sweep()

    assert done == []


@pytest.mark.parametrize(
    ("kind", "effects"), [("batch", []), ("gather", []), ("compensating", ["retry"])]
)
@pytest.mark.parametrize("end", ["Retry", "crash"])
def test_retry_starts_only_if_the_run_compensates(late_sweep, kind, effects, end):
    def work(context):
        if context.attempt == 1:
            raise Retry(delay=0)
        note("retry")

    run = fan_out(kind, [child(work)])
    deliver() if end == "Retry" else (claim(), lose_leases())

    cancel(run)
    work_without_sweep()

    assert done == effects


def test_child_that_is_stored_after_the_request_does_not_start(late_sweep, monkeypatch):
    add_children = Steps.add_children

    def cancel_first(*args, **kwargs):
        cancel(run)
        add_children(*args, **kwargs)

    monkeypatch.setattr(Steps, "add_children", cancel_first)
    run = start(saga(lambda flow: flow.gather("all", [noted("a", priority=9)] * 2)))

    work_without_sweep()

    assert done == ["charge", "refund"]


def test_shielded_children_and_those_of_other_runs_start(late_sweep):
    def shielded(flow):
        with flow.shield():
            return flow.call("child", noted("shielded"))

    run = start(shielded)
    deliver()
    batch([noted("other")])

    cancel(run)
    work_without_sweep()

    assert (value_of(run), done) == ("shielded", ["shielded", "other"])


def test_child_of_a_discarded_run_can_still_be_retried_alone():
    run = batch([noted("alone")])
    run.discard()
    drain()

    redrive(*children_of(run))
    work_without_sweep()

    assert done == ["alone"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("stop", [cancel, discard])
def test_worker_starts_only_the_other_tasks_of_its_claim(late_sweep, make_worker, stop):  # noqa: F811
    run, other = batch([noted("a"), noted("b")]), noted("other")
    other.task.enqueue(*other.args)
    stop(run)

    make_worker("default").step()

    assert done == ["other"]
    assert ends_of_children(run) == {("Discarded", 0, None)}


@pytest.mark.django_db(transaction=True)
def test_worker_does_not_start_a_child_that_the_sweep_takes_from_it(make_worker, monkeypatch):  # noqa: F811
    statuses = Steps.statuses

    def sweep_first(steps, runs):
        run.discard()
        while sweep("default", limit=10):
            pass
        return statuses(steps, runs)

    monkeypatch.setattr(Steps, "statuses", sweep_first)
    run = batch([noted("a", group_id="group")])
    following = noted("next in the group", group_id="group")
    following.task.enqueue(*following.args)

    worker = make_worker("default")
    monkeypatch.setattr(Steps, "statuses", statuses)
    worker.step()
    worker.step()

    assert done == ["next in the group"]


@pytest.mark.django_db(transaction=True)
def test_worker_gives_its_claim_back_if_the_check_fails(make_worker, monkeypatch):  # noqa: F811
    batch([child(lambda context: note(context.attempt))])
    with monkeypatch.context() as patch:
        patch.setattr(Steps, "statuses", lambda *args: fail(OperationalError("database is locked")))
        worker = make_worker("default")
    assert worker.claimed == []

    for _ in range(3):
        worker.step()

    assert done == ["failure", 1]


# Cost


@pytest.mark.not_on_libsql("counts SQLite's steps")
@pytest.mark.usefixtures("new_tables")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("kind", "stop"),
    [
        ("batch", cancel),
        pytest.param("compensating", cancel, marks=pytest.mark.exhaustive),
        pytest.param("batch", discard, marks=pytest.mark.exhaustive),
    ],
)
def test_work_of_stopping_grows_linearly(kind, stop):
    def cost(count):
        run = fan_out(kind, [noted("child")] * count)
        first = Message.objects.filter(pk__in=children_of(run)[: count // 2])
        overwrite(first, delivery_count=1)  # in a compensating run, these keep their retries

        def sweep_all():
            stop(run)
            while sweep("default", limit=10):
                pass

        total = cost_of(sweep_all)
        assert DeadLetter.objects.filter(reply_to__isnull=False).count() >= count // 2
        Message.objects.filter(queue="default").discard()
        DeadLetter.objects.filter(queue="default").delete()
        return total

    small, large = cost(200), cost(2_000)

    assert large < 13 * small


@pytest.mark.not_on_libsql("counts SQLite's steps")
@pytest.mark.usefixtures("new_tables")
@pytest.mark.django_db(transaction=True)
def test_work_of_a_retry_does_not_depend_on_its_siblings(late_sweep):
    def cost(count):
        run = batch([child(lambda context: fail(Retry(delay=0))), *[noted("sibling")] * count])
        deliver()
        retry = claim()
        cancel(run)
        total = cost_of(lambda: deliver(retry))
        Message.objects.filter(queue="default").discard()
        return total

    small, large = cost(10), cost(1_000)

    assert large < 2 * small


@KINDS
@pytest.mark.sqlite_only("makes an atomic task wait for the write lock")
def test_atomic_child_that_has_waited_for_the_lock_does_not_start(kind):
    run = fan_out(kind, [Call(atomic_member)])
    claimed = claim()
    cancel(run)

    deliver(claimed)
    drain()

    assert done == []
    assert [Message.objects.get(pk=id).dead_letter_reason for id in children_of(run)] == [
        "Discarded"
    ]
    assert message_of_task("default", run.id).dead_letter_reason == "Cancelled"

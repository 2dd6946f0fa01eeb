"""26 A run and its children can be rescheduled, unless the run would then wait for itself."""

import pytest

from django_mqlite.models import Message
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import DELETE
from django_mqlite.queue.support import batches
from django_mqlite.testing import drain
from django_mqlite.workflows import Cancelled, batch, cancel, send
from django_mqlite.workflows.sweep import sweep
from tests.support.operations import row_of
from tests.support.runs import (
    children_of,
    default_queue,  # noqa: F401
    deliver,
    done,
    message_of,
    note,
    noted,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("30.7")


@pytest.fixture(autouse=True)
def _queues(default_queue, settings, make_queue):  # noqa: F811
    settings.TASKS = {"default": {**settings.TASKS["default"], "QUEUES": []}}
    make_queue("slow")
    make_queue("strict", ordering_mode="strict_fifo")


def test_moved_run_keeps_its_steps_and_learns_the_outcome_of_its_moved_child():
    run = start(lambda flow: flow.call("child", noted("work")))
    deliver()

    assert Message.objects.all().reschedule(queue="slow") == 2

    drain("slow")
    assert (value_of(run), done) == ("work", ["work"])


def test_run_after_does_not_end_the_wait_for_an_event():
    run = start(lambda flow: flow.wait("approved"))
    deliver()

    assert Message.objects.all().reschedule(run_after=0).waiting == (message_of(run).pk,)
    assert Message.objects.all().reschedule(run_after=0, queue="slow") == 1

    assert message_of(run).state == "deferred"
    send(run, "approved", 7)
    drain("slow")
    assert value_of(run) == 7


@pytest.mark.parametrize("first", ["both", "run", "child"])
def test_child_never_joins_the_ordering_group_of_its_run(first):
    run = start(lambda flow: flow.call("child", noted("work")))
    deliver()
    if first != "both":
        id = message_of(run).pk if first == "run" else children_of(run)[0]
        assert Message.objects.filter(pk=id).reschedule(queue="strict") == 1

    with pytest.raises(ValueError, match="would wait behind its own run"):
        Message.objects.filter(queue="default").reschedule(queue="strict")


WAITS = {
    "event": lambda: start(lambda flow: flow.wait("approved")),
    "event with a deadline": lambda: start(lambda flow: flow.wait("approved", timeout=60)),
    "next event": lambda: start(lambda flow: flow.receive("next", "approved", timeout=60)),
    "child": lambda: start(lambda flow: flow.call("child", noted("work", run_after=60))),
    "batch": lambda: batch([noted("work", run_after=60)], then=noted("callback")),
}


@pytest.mark.rule("30.8")
@pytest.mark.parametrize("method", ["postpone", "reschedule"])
@pytest.mark.parametrize("wait", WAITS)
def test_run_that_can_wake_at_any_time_is_not_postponed(wait, method):
    run = WAITS[wait]()
    drain("default")
    before = row_of(message_of(run))

    count = getattr(Message.objects.filter(pk=before["id"]), method)(run_after="1h")

    assert (count, count.skipped) == (0, {"waiting": (before["id"],)})
    assert row_of(message_of(run)) == before


@pytest.mark.rule("30.8")
def test_move_with_a_postponement_reports_the_run_that_would_ignore_it():
    run = WAITS["event"]()
    deliver()

    count = Message.objects.all().reschedule(run_after="1h", queue="slow")

    assert (count, count.waiting) == (0, (message_of(run).pk,))


@pytest.mark.rule("30.8")
def test_run_that_the_sweep_has_yet_to_wake_is_not_postponed():
    run = start(lambda flow: flow.wait("approved", timeout=60))
    deliver()
    send(run, "approved")  # the sweep follows the commit

    assert Message.objects.all().postpone("1h").waiting == (message_of(run).pk,)


@pytest.mark.rule("30.8")
@pytest.mark.parametrize("state", ["new", "sleeping", "woken"])
def test_postponed_run_ignores_events_until_it_is_due(clock, state):
    def ship(flow):
        flow.sleep("rest", 10) if state == "sleeping" else flow.call("pack", noted("pack"))
        flow.wait("approved")
        flow.step("ship", note, "ship")

    run = start(ship)
    if state != "new":
        deliver()
    if state == "woken":
        deliver()
        sweep("default", limit=10)

    assert Message.objects.filter(pk=message_of(run).pk).postpone("1h") == 1

    send(run, "approved")
    clock.advance(3_599)
    drain("default")
    assert "ship" not in done
    clock.advance(1)
    drain("default")
    assert "ship" in done


@pytest.mark.rule("30.8")
def test_retried_run_reads_the_event_that_came_while_it_was_discarded():
    run = start(lambda flow: flow.wait("approved", timeout="7d"))
    deliver()
    Message.objects.all().discard()
    send(run, "approved", 7)
    drain("default")

    Message.objects.all().retry(discarded=True)

    drain("default")
    assert value_of(run) == 7


@pytest.mark.rule("30.8")
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_retried_run_keeps_its_postponement_unless_it_has_to_compensate(clock, is_cancelled):
    def order(flow):
        try:
            flow.sleep("rest", 10)
            flow.step("ship", note, "ship")
        except Cancelled:
            flow.step("refund", note, "refund")
            raise

    run = start(order)
    deliver()
    Message.objects.all().postpone("7d")
    Message.objects.all().discard()

    if is_cancelled:
        cancel(run)
        drain("default")
    Message.objects.all().retry(discarded=True)

    clock.advance(60)
    drain("default")
    expected = ("dead_lettered", ["refund"]) if is_cancelled else ("scheduled", [])
    assert (message_of(run).state, done) == expected


@pytest.mark.rule("30.10")
@pytest.mark.sqlite_only("only SQLite has one write lock")
def test_steps_of_runs_count_towards_the_size_of_a_transaction(monkeypatch):
    runs = [start(lambda flow: flow.step("read", lambda: "x" * 9_000) and None) for _ in range(5)]
    drain("default")
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 20_000)
    progress = []

    select(Message.objects.all(), DELETE).apply(progress.append)

    assert progress == [2, 4, len(runs)]


def test_move_of_members_reads_their_batch_once(django_assert_max_num_queries):
    batch([noted("work", group_id="a")] * 50)

    with django_assert_max_num_queries(2 * 50 + 50):
        assert Message.objects.filter(group_id="a").reschedule(queue="slow") == 50

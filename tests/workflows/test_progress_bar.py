"""The progress bar of a run that waits for children, and of work that is cancelled."""

import pytest

from django_mqlite import Reject
from django_mqlite.testing import drain
from django_mqlite.workflows import Cancelled, batch, cancel, send
from tests.integration.tasks.test_progress_bar import poll, render, url_of
from tests.support.runs import (
    any_task,
    broken,
    child,
    claim,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    fail,
    message_of,
    note,
    noted,
    redrive,
    start,
)

pytestmark = pytest.mark.urls("tests.integration.tasks.test_progress_bar")


def pages(flow):
    return flow.gather("pages", [noted(number) for number in range(4)])


def percents(run, clock, deliveries):
    """Return the percentage after each delivery."""
    url = url_of(run)
    return [[clock.advance(1), deliver(), poll(url, "percent")[1]][2] for _ in range(deliveries)]


@pytest.mark.sample
def test_bar_counts_the_children_of_a_gather(django_assert_num_queries):
    url = url_of(start(pages))
    deliver()
    assert poll(url, "percent", "text") == ("waiting", 0, "0 of 4 succeeded.")
    broken.add(1)

    for _ in range(3):
        deliver()

    with django_assert_num_queries(2):
        assert poll(url, "percent", "text") == ("running", 75, "2 of 4 succeeded. 1 failed.")


def test_children_fill_the_bar_from_the_workflows_value_until_its_next(clock):
    def flow_of(flow):
        flow.context.set_progress(0.2, "Reading")
        pages(flow)
        flow.wait("checked")
        flow.context.set_progress(0.9, "Sending")
        flow.wait("sent")

    run = start(flow_of)

    assert percents(run, clock, 6) == [20, 40, 60, 80, 100, 100]
    assert poll(url_of(run), "text") == ("running", "Reading")
    send(run, "checked")
    clock.advance(1)
    drain()
    assert poll(url_of(run), "percent", "text") == ("running", 90, "Sending")


def test_bar_counts_the_last_gather_but_no_single_call(clock):
    def flow_of(flow):
        flow.call("split", noted("split"))
        flow.gather("z", [noted("a"), noted("b")])
        pages(flow)

    assert percents(start(flow_of), clock, 8) == [0, 0, 0, 50, 100, 0, 25, 50]


def test_replay_does_not_set_an_earlier_value_again():
    seen = []

    def flow_of(flow):
        flow.context.set_progress(0.1)
        seen.append(message_of(flow).progress["fraction"])
        flow.step("first", int)
        flow.context.set_progress(0.5)
        flow.wait("event")

    run = start(flow_of)
    drain()
    send(run, "event")
    drain()

    assert seen == [0.1, 0.5]


def test_new_step_sets_the_progress_although_the_last_one_was_removed(clock):
    run = start(lambda flow: [flow.context.set_progress(0.1), flow.sleep("old", 5)])
    deliver()
    clock.advance(5)

    deploy(run, lambda flow: [flow.step("new", flow.context.set_progress, 0.7), flow.wait("event")])
    drain()

    assert poll(url_of(run), "percent") == ("running", 70)


def test_failure_after_a_gather_does_not_show_its_successes():
    run = start(lambda flow: [pages(flow), flow.step("merge", fail)])

    drain()

    assert poll(url_of(run), "percent", "text") == ("failed", 0, "")


def test_retried_run_sets_its_progress_again():
    def flow_of(flow):
        flow.context.set_progress(0.5)
        flow.step("first", note, "first")
        flow.wait("event")

    broken.add("first")
    run = start(flow_of)
    drain()
    broken.clear()

    redrive(run)
    drain()

    assert poll(url_of(run), "percent") == ("running", 50)


@pytest.mark.parametrize("kind", ["gather", "batch"])
def test_cancellation_is_not_shown_as_a_failure(kind):
    if kind == "batch":
        run = batch([noted(number) for number in range(4)])
    else:
        run = start(pages)
        deliver()
    url, shown = url_of(run, "show_error=True"), ("label", "outcome", "text", "percent")
    deliver()
    running = claim()

    cancel(run)
    drain()
    assert poll(url, *shown) == ("running", "Cancelling…", "", "1 of 4 succeeded.", 25)
    deliver(running)
    drain()

    assert poll(url, *shown) == ("failed", "Cancelled.", "", "2 of 4 succeeded.", 50)
    assert poll(url, "cancelled")[1]
    assert " data-cancelled " in render(run)


def test_run_that_cleans_up_shows_no_discarded_child_as_failed():
    def flow_of(flow):
        try:
            pages(flow)
        except Cancelled:
            flow.wait("cleaned")

    run = start(flow_of)
    deliver()

    cancel(run)
    drain()

    assert poll(url_of(run), "text", "cancelled")[1:] == ("0 of 4 succeeded.", False)


def test_discarded_task_is_cancelled_but_a_rejected_one_has_failed():
    rejected = any_task.enqueue(*child(lambda context: fail(Reject("Cancelled", "Sold."))).args)
    drain()
    discarded = any_task.enqueue(0)
    discarded.discard()

    reports = [
        poll(url_of(r, "show_error=True"), "label", "outcome") for r in (discarded, rejected)
    ]

    assert reports == [("failed", "Cancelled.", ""), ("failed", "Failed.", "Sold.")]

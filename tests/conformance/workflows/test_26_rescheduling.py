"""26 A run and its children can be rescheduled, unless the run would then wait for itself."""

import pytest

from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.workflows import send
from tests.support.runs import (
    children_of,
    default_queue,  # noqa: F401
    deliver,
    done,
    message_of,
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

    Message.objects.all().reschedule(run_after=0)

    drain("default")
    assert message_of(run).state == "deferred"
    send(run, "approved", 7)
    drain("default")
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

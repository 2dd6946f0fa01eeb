"""Every query of a run or a member fails once in a worker, before or after its commit."""

from contextlib import suppress
from itertools import count

import pytest
from django.db import connection, connections

from django_mqlite.queue.delivery import under_lease
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.workflows import Cancelled, batch, cancel, send
from django_mqlite.workflows.sweep import sweep
from tests.support.attempts import run_attempt
from tests.support.operations import claim_as_worker, outage
from tests.support.runs import (
    child,
    counting,
    default_queue,  # noqa: F401
    done,
    nested,
    note,
    noted,
    start,
    value_of,
)

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("10.9")]


def work():
    """Run all messages as a worker does; none may fail."""
    while messages := claim_as_worker("default"):
        result = run_attempt(messages[0])
        assert result.error is None
        assert result.settled or settle_message("default", result.message, result.outcome)
        sweep("default", limit=100)


@pytest.fixture(params=["request", "reply"])
def lossy(request, monkeypatch):
    repeat = under_lease._repeat

    def repeat_after_a_loss(message, using, query, find):
        attempts = count()

        def lose_first():
            if next(attempts):
                return query()
            if request.param == "reply":
                query()
            raise outage()

        return repeat(message, using, lose_first, find)

    monkeypatch.setattr(under_lease, "_repeat", repeat_after_a_loss)


def test_each_step_and_child_runs_once(lossy):
    def steps(flow):
        flow.step("charge", note, flow.version("version", 2))
        flow.context.set_progress(0.5)
        return flow.gather("parts", [noted("a"), noted("b")]), flow.wait("packed")

    run = start(steps, max_attempts=1)
    work()
    send(run, "packed", 7)
    work()

    assert (value_of(run), done) == ([["a", "b"], 7], [2, "a", "b"])


@pytest.mark.parametrize("kind", ["step", "wait", "gather"])
def test_cancellation_is_raised_once(lossy, kind):
    def steps(flow):
        with suppress(Cancelled):
            if kind == "gather":
                flow.call("first", noted("first", run_after=3_600))
            elif kind == "wait":
                flow.wait("first")
            flow.step("ship", note, "ship")
        flow.step("refund", note, "refund")

    run = start(steps, max_attempts=1)
    if kind != "step":
        work()
    cancel(run)
    work()

    assert (value_of(run), done) == (None, ["refund"])


def test_each_event_is_received_once(lossy):
    run = start(lambda flow: [flow.receive(name, "scan").value for name in "abc"], max_attempts=1)
    work()
    for number in range(4):
        send(run, "scan", number, append=True)
    work()

    assert value_of(run) == [0, 1, 2]


def test_restart_happens_once(lossy):
    second = nested(lambda flow: flow.step("work", note, "second"))

    def first(flow):
        flow.step("work", note, "first")
        return flow.restart(*second.args)

    run = start(first, max_attempts=1)
    work()

    assert (value_of(run), done) == ("second", ["first", "second"])


def test_member_adds_its_siblings_once(lossy):
    batch([child(lambda context: context.batch.add([noted("sibling")]))], then=counting())

    work()

    assert done == ["sibling", (2, 0)]


@pytest.mark.postgresql_only("only a server's reply can be lost")
@pytest.mark.parametrize("kind", ["step", "task"])
def test_atomic_work_whose_commit_gets_no_reply_runs_once(kind, monkeypatch):
    commit = connection.commit

    def lose_reply():
        monkeypatch.setattr(connections["default"], "commit", commit)
        commit()
        raise outage()

    def charge(context=None):
        monkeypatch.setattr(connections["default"], "commit", lose_reply)
        return note("charge")

    if kind == "step":
        run = start(lambda flow: flow.atomic_step("charge", charge), max_attempts=1)
    else:
        run = start(lambda flow: flow.call("charge", child(charge, atomic=True, max_attempts=1)))
    work()

    assert (value_of(run), done) == ("charge", ["charge"])

"""26 A run receives the first of several events, and many events of one name."""

import json

import pytest
from django.core.management import CommandError

from django_mqlite.testing import drain
from django_mqlite.workflows import Event, cancel, send
from django_mqlite.workflows.models import Step
from django_mqlite.workflows.steps import inbox
from tests.support.runs import (
    default_queue,  # noqa: F401
    deliver,
    done,
    failure_of,
    message_of,
    mqlite,
    note,
    noted,
    saga,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("26.37")


def deciding(flow):
    return flow.receive("decision", "approved", "rejected", timeout=60)


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("names", [("approved", "rejected"), ("rejected", "approved")])
def test_first_of_several_events_wins_in_every_replay(is_waiting, names):
    run = start(lambda flow: [note(deciding(flow)), flow.wait("end")])
    if is_waiting:
        drain()
        assert "“approved” or “rejected”" in message_of(run).explain().text

    assert all(send(run, name, name.upper()) for name in ("other", *names))
    drain()
    assert not send(run, names[0])
    send(run, "end")
    drain()

    assert done == [Event(names[0], names[0].upper())] * 2


@pytest.mark.parametrize("drains", [False, True])
def test_appended_events_are_received_once_and_in_order(drains):
    events = [[name, number or None] for number, name in enumerate("bbabaab")]
    run = start(lambda flow: [flow.receive(f"scan-{n}", "a", "b") for n in range(len(events))])

    for event in events:
        assert send(run, *event, append=True)
        if drains:
            drain()
    drain()

    assert value_of(run) == events
    assert not send(run, "a", append=True)


def test_wait_returns_the_first_event_and_receive_the_next():
    run = start(
        lambda flow: [
            flow.wait("a"),
            flow.receive("1", "a"),
            flow.receive("2", "b"),
            flow.wait("b"),
        ]
    )
    for number, name in enumerate("aabb"):
        send(run, name, number, append=True)

    drain()

    assert value_of(run) == [0, ["a", 1], ["b", 2], 2]


@pytest.mark.parametrize("reason", ["WaitTimeout", "Cancelled"])
def test_receive_times_out_and_can_be_cancelled(reason, clock):
    run = start(saga(deciding))
    drain()

    cancel(run) if reason == "Cancelled" else clock.advance(60)
    drain()

    assert (done, failure_of(run).partition(":")[0]) == (["charge", "refund"], reason)


def test_event_does_not_start_a_run_early():
    send(start(deciding, run_after=60), "approved")

    assert drain() == []


def test_unread_events_are_limited(monkeypatch):
    monkeypatch.setattr(inbox, "MAX_UNREAD", 2)
    run = start(deciding)
    assert all(send(run, "a", append=True) for _ in range(3))

    with pytest.raises(ValueError, match="maximum of 2 unread events"):
        send(run, "a", append=True)
    assert send(run, "approved")


def test_command_sends_events():
    run = start(lambda flow: [flow.receive(name, "scan").value for name in "ab"])
    pk = message_of(run).pk

    assert json.loads(mqlite("send-event", run.id, "scan", "--json")) == {"id": pk, "sent": True}
    with pytest.raises((CommandError, SystemExit)):
        mqlite("send-event", pk, "scan", "1")
    mqlite("send-event", pk, "scan", '{"at": "Oslo"}', "--append")
    drain()

    assert value_of(run) == [None, {"at": "Oslo"}]


@pytest.mark.parametrize(
    ("offset", "arguments", "text"),
    [
        (0, ["a", "text"], "VALUE must be JSON"),
        (0, ["a", "NaN"], "VALUE must be JSON"),
        (0, ["a", json.dumps("x" * 2**20)], "cannot be stored"),
        (0, [":cancel"], "must not start with ':'"),
        (1, ["a"], "neither a workflow's run nor a batch"),
        (2, ["a"], "There is no run"),
    ],
    ids=range(6),
)
def test_command_refuses_invalid_events(offset, arguments, text):
    run = start(lambda flow: flow.call("child", noted(1)))
    deliver()

    with pytest.raises(CommandError, match=text):
        mqlite("send-event", message_of(run).pk + offset, *arguments)

    assert not Step.objects.filter(kind="wait").exists()

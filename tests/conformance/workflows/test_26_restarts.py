"""A run starts afresh with flow.restart()."""

from contextlib import suppress

import pytest

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.workflows import StepFailed, WaitTimeout, cancel, send
from django_mqlite.workflows.replaying import replay
from tests.support.operations import overwrite
from tests.support.runs import (
    broken,
    children_of,
    default_queue,  # noqa: F401
    deliver,
    deploy,
    done,
    failure_of,
    lose_leases,
    message_of,
    nested,
    note,
    noted,
    redrive,
    start,
    steps_of,
    value_of,
)

pytestmark = pytest.mark.rule("26.39")


def rounds(first, *later):
    """Return a workflow that runs each function after a restart, and returns the last value."""
    if not later:
        return first
    arguments = nested(rounds(*later)).args

    def steps(flow):
        first(flow)
        return flow.restart(*arguments)

    return steps


def work(name):
    return lambda flow: flow.step("work", note, name)


def wait(flow):
    return flow.wait("go")


def test_restarted_run_keeps_its_id_and_key_but_no_step():
    run = start(rounds(work("a"), wait), unique="sync")

    drain()

    assert steps_of(run) == {"go": "open"}
    assert start(work("duplicate"), unique="sync").id == run.id
    assert send(run.id, "go", 7)
    drain()
    assert (value_of(run), done, Message.objects.count()) == (7, ["a"], 1)


def test_limit_of_steps_applies_to_each_round(monkeypatch):
    monkeypatch.setattr(replay, "MAX_STEPS", 1)
    run = start(rounds(*map(work, "abcde")), max_attempts=1)

    drain()

    assert (value_of(run), done) == ("e", list("abcde"))


def test_idempotency_key_changes_only_with_a_restart():
    def charge(flow):
        done.append(flow.idempotency_key("charge"))
        flow.call("pause", nested(lambda flow: None))

    start(rounds(charge, charge, charge))
    drain()

    assert done[::2] == done[1::2]
    assert len(set(done)) == 3


def test_parent_gets_the_value_of_the_last_round():
    run = start(lambda flow: flow.call("loop", nested(rounds(work("a"), work("b")))))

    drain()

    assert value_of(run) == "b"


def test_restarted_run_keeps_its_place_in_its_group():
    start(rounds(work("a"), work("b")), group_id="account")
    start(work("c"), group_id="account")

    drain()

    assert done == ["a", "b", "c"]


def test_unread_events_are_received_once_and_in_order():
    def receive(flow):
        flow.step("note", note, flow.receive("next", "x", "y").value)

    run = start(rounds(*[receive] * 8))
    for number, name in enumerate("xxyxy"):
        assert send(run, name, number, append=True)
    for number, name in enumerate("xyx", 5):
        deliver()
        assert send(run, name, number, append=True)
    drain()

    assert done == list(range(8))


def test_each_round_waits_for_an_event_of_its_own():
    run = start(rounds(wait, wait))
    assert (send(run, "go", 1), send(run, "go", "repeated")) == (True, False)
    drain()
    assert message_of(run).state == "deferred"

    assert send(run, "go", 2)
    drain()

    assert value_of(run) == 2


def test_request_to_cancel_outlasts_a_restart():
    run = start(rounds(lambda flow: flow.step("last", cancel, flow.id), work("never")))

    drain()

    assert (failure_of(run), done) == ("Cancelled: the run was cancelled at step 'work'", [])


def test_cancellation_ends_a_run_whose_steps_are_all_shielded():
    def transfer(flow):
        with flow.shield():
            flow.step("transfer", note, "transfer")

    run = start(rounds(*[transfer] * 9))
    cancel(run)

    drain()

    assert failure_of(run) == "Cancelled: the run was cancelled at step 'restart()'"
    assert done == ["transfer"] * 2


def test_caught_timeout_does_not_hide_a_forgotten_return():
    def steps(flow):
        flow.restart(0)
        with suppress(WaitTimeout):
            flow.wait("go", timeout=0)

    run = start(steps)
    drain()

    assert "write `return flow.restart(" in failure_of(run)


def test_restart_without_the_lease_changes_nothing():
    def first(flow):
        work("a")(flow)
        lose_leases()

    run = start(rounds(first, work("b")))
    body = message_of(run).body

    deliver()

    assert (steps_of(run), message_of(run).body) == ({"work": "done"}, body)


def test_redrive_resumes_the_current_round():
    broken.add("b")
    run = start(rounds(work("a"), work("b")))
    drain()
    broken.clear()

    redrive(run)
    drain()

    assert done == ["a", "b"]


def test_bulk_redrive_skips_the_child_of_an_earlier_round():
    def first(flow):
        with suppress(StepFailed):
            flow.call("ship", noted("ship"))

    broken.add("ship")
    start(rounds(first, wait))
    drain()
    child = DeadLetter.objects.get().pk

    assert list(DeadLetter.objects.redrive([child], force=False).moved_on) == [child]


def test_steps_of_a_finally_block_precede_the_restart():
    arguments = nested(work("next")).args

    def steps(flow):
        try:
            return flow.restart(*arguments)
        finally:
            flow.call("clean up", noted("clean up"))

    start(steps)
    drain()

    assert done == ["clean up", "next"]


def test_restart_waits_for_the_children_of_a_removed_step():
    run = start(lambda flow: flow.call("old", noted("child", run_after=60)))
    drain()
    deploy(run, rounds(lambda flow: None, work("next")))
    overwrite(Message.objects.filter(message_id=run.id), state="active")
    assert len(drain()) == 1

    Message.objects.run_now(children_of(run)[0])
    drain()

    assert done == ["child", "next"]


@pytest.mark.parametrize(
    ("misuse", "text"),
    [
        (lambda flow: flow.restart(0) and None, "write `return flow.restart("),
        (lambda flow: [flow.restart(0), flow.restart(0)][1], "write `return flow.restart("),
        (lambda flow: flow.step("inside", flow.restart, 0), "write `return flow.restart("),
        (lambda flow: flow.restart(), "does not take these arguments"),
        (lambda flow: flow.restart(object()), "args[0]"),
        (lambda flow: flow.restart("x" * 2**21), "flow.restart() is invalid"),
    ],
    ids=["not returned", "twice", "in a step", "signature", "type", "size"],
)
def test_misused_restart_fails_the_run_and_keeps_its_steps(misuse, text):
    def steps(flow):
        work("a")(flow)
        with suppress(Exception):
            return misuse(flow)

    run = start(steps)
    drain()

    assert text in failure_of(run)
    assert (steps_of(run), done) == ({"work": "done"}, ["a"])

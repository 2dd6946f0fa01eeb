"""26 The values of steps, children and events keep their types."""

from datetime import date
from enum import Enum
from http import HTTPStatus

import pytest

from django_mqlite.testing import drain
from django_mqlite.types import State
from django_mqlite.workflows import batch, resume, send
from django_mqlite.workflows.models import Step
from tests.support.runs import (
    broken,
    child,
    crash,
    default_queue,  # noqa: F401
    done,
    nested,
    note,
    rare,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("26.36")


class Color(Enum):
    RED = 1


VALUE = {"rows": [(1, b"text"), ()], "by_id": {7: (b"",)}}
"""Plain JSON would accept all of its parts, and change them."""

SOURCES = {
    "step": lambda flow, value: flow.step("a", lambda: value),
    "atomic_step": lambda flow, value: flow.atomic_step("a", lambda: value),
    "call": lambda flow, value: flow.call("a", child(lambda context: value)),
    "workflow": lambda flow, value: flow.call("a", nested(lambda inner: value)),
    "gather": lambda flow, value: flow.gather("a", [child(lambda context: value)] * 2)[1],
    "wait": lambda flow, value: flow.wait("event"),
    "receive": lambda flow, value: flow.receive("a", "event").value,
}


def start_noting(source, value):
    def steps(flow):
        note(repr(SOURCES[source](flow, value)))
        flow.sleep("pause", 1)

    run = start(steps)
    if source in ("wait", "receive"):
        send(run, "event", value)


@pytest.mark.parametrize("source", SOURCES)
def test_nested_values_are_equal_at_first_and_in_a_replay(clock, source):
    start_noting(source, VALUE)
    drain()
    clock.advance(1)

    drain()

    assert done == [repr(VALUE)] * 2


@pytest.mark.parametrize("source", ["step", "call", "wait"])
def test_replay_needs_no_import_of_a_str_or_int_enum(clock, monkeypatch, source):
    start_noting(source, (HTTPStatus.OK, {"state": State.ACTIVE}))
    drain()
    clock.advance(1)
    monkeypatch.delattr("http.HTTPStatus")

    drain()

    assert done == ["(200, {'state': 'active'})"] * 2


@pytest.mark.parametrize("source", ["step", rare("call"), rare("wait")])
@pytest.mark.parametrize(
    "value",
    [(1, 2), b"text", b"\xff", {1: "a", "1": "b"}, Color.RED, date(2026, 1, 31)],
    ids=repr,
)
def test_value_keeps_its_type(source, value):
    start_noting(source, value)

    drain()

    assert done == [repr(value)]


def test_outcome_of_a_member_keeps_its_types():
    report = child(lambda context: note(repr(context.batch.outcomes()[0].value)))
    batch([child(lambda context: VALUE)], then=report)

    drain()

    assert done == [repr(VALUE)]


def test_value_of_resumed_work_keeps_its_types():
    broken.add("ship")
    run = start(lambda flow: note(repr(flow.step("ship", crash, "ship"))))
    drain()

    assert resume(run, "done", VALUE)
    drain()

    assert done == [repr(VALUE)]


def test_step_that_was_recorded_without_types_keeps_its_value():
    run = start(lambda flow: [repr(flow.step("a", lambda: (1, b"2"))), flow.wait("event")])
    drain()
    Step.objects.filter(name="a").update(value='[1,"2"]')

    send(run, "event")
    drain()

    assert value_of(run) == ["[1, '2']", None]

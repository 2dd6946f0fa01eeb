"""The ends of opaque tasks that Celery's tracer does not see."""

import pytest
from celery import chord, group
from celery.exceptions import ChordError, InvalidTaskError, WorkerLostError

from django_mqlite.celery.results.sweep import sweep
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.celery.test_ends import claim, deliver_members, leftovers, message_of
from tests.celery.test_foreign_backends import InDatabase, use

from . import signed
from .signed import Scan

pytestmark = pytest.mark.usefixtures("clock")

SCAN = Scan()


@pytest.fixture
def calls():
    return []


@pytest.fixture
def errback(task, calls):
    @task
    def errback(request, error, traceback, scan):
        calls.append((type(error), scan))

    return errback.s(SCAN)


MEMBERS = {
    "task": lambda first, t: first,
    "chain": lambda first, t: first | t.s(),
    "chain with a group": lambda first, t: first | group(t.s(), t.s()),
    "chain with a chord": lambda first, t: first | chord([t.s(), t.s()], t.s()),
}


@pytest.mark.parametrize("member", MEMBERS.values(), ids=MEMBERS)
@pytest.mark.rule("28.13")
def test_sweep_ends_a_chord_without_decoding(member, add, echo, errback, calls, decoded):
    first = add.s(1, 2).set(queue="side").on_error(errback)
    result = chord([echo.s(1), member(first, echo)], echo.s().on_error(errback))()
    deliver_members(1)
    decoded.clear()

    claim(message_of("add")).reject("WorkerLost")

    assert (sweep("default", limit=10), decoded) == (1, [])
    drain("celery", "side")
    assert sorted(calls, key=str) == [(WorkerLostError, SCAN), (ChordError, SCAN)]
    assert (type(result.result), leftovers()) == (ChordError, [("queue", "side")])


def test_sweep_does_not_decode_the_earlier_state_of_a_link(app, add, echo, decoded):
    result = chord([add.s(1, 2) | echo.s(), echo.s(1)], echo.s())()
    app.backend.store_result(result.parent.results[0].id, SCAN, "QUEUED")
    Message.objects.discard(message_of("add").pk)

    assert (sweep("default", limit=10), decoded) == (1, [])


def test_join_of_the_sweep_has_the_arguments_of_the_body(add, echo):
    result = chord([echo.s(1), echo.s(2)], add.s([SCAN]))()
    deliver_members(1)
    Message.objects.discard(id := message_of("echo").pk)
    sweep("default", limit=10)
    join = claim(message_of("celery.join"))

    DeadLetter.objects.redrive([id])
    deliver_members(1)
    join.abandon()
    drain()

    assert result.get() == [1, 2, SCAN]


@pytest.mark.parametrize(
    "app_settings", [{"task_serializer": "pickle", "accept_content": ["json", "pickle"]}]
)
@pytest.mark.parametrize("is_readable", [True, False])
def test_backend_in_the_database_gets_the_errbacks_of_a_chord(
    is_readable, app, echo, errback, calls
):
    use(app, InDatabase)
    chord([echo.s(1), echo.s(2 if is_readable else Removed())], echo.s().on_error(errback))()
    deliver_members(1)

    Message.objects.discard(message_of("echo").pk)
    drain()

    assert calls == [(ChordError, SCAN)]


class Removed:
    def __reduce__(self):
        return getattr, (Removed, "missing")


def test_member_that_cannot_be_decoded_fails_its_chord(echo, errback, calls):
    result = chord([echo.s(1), echo.s(Removed())], echo.s().on_error(errback))()

    drain()

    assert (result.state, calls) == ("FAILURE", [(ChordError, SCAN)])
    assert "no attribute 'missing'" in DeadLetter.objects.get().dead_letter_description


def test_result_that_cannot_be_decoded_fails_its_chord_at_once(task, echo, errback, calls):
    chord([echo.s(1), task(lambda _: Removed()).s(2)], echo.s().on_error(errback))()

    drain()

    assert (DeadLetter.objects.get().delivery_count, calls) == (1, [(ChordError, SCAN)])


def test_task_with_another_key_fails_until_the_key_is_back(task, echo, calls, monkeypatch, caplog):
    first = task(lambda scan: scan, on_failure=lambda self, error, *_: calls.append(type(error)))
    result = (first.s(SCAN) | echo.s()).delay()

    with monkeypatch.context() as changed:
        changed.setattr(signed, "KEY", b"second key")
        drain()
        assert (result.state, calls) == ("FAILURE", [InvalidTaskError])
    letter = DeadLetter.objects.get()
    DeadLetter.objects.redrive([letter.pk])
    drain()

    assert "PermissionError. The signing key" in letter.dead_letter_description
    assert "is forged" not in caplog.text + str(letter.errors)
    assert echo.AsyncResult(result.id).get() == SCAN


def test_unknown_task_waits_undecoded_for_newer_code(app, decoded):
    app.send_task("new", [Removed()])

    deliver_members(1)

    assert (Message.objects.get().state, decoded) == ("scheduled", [])

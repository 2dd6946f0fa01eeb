"""Chains, groups and chords. tests/celery_suite runs Celery's own tests of them on a worker."""

from types import SimpleNamespace

import pytest
from celery import chain, chord, group
from celery.exceptions import ChordError
from celery.exceptions import TimeoutError as CeleryTimeoutError
from celery.signals import after_task_publish, task_received
from django.db import transaction
from kombu.exceptions import EncodeError

from django_mqlite.celery import backend
from django_mqlite.celery.models import Record
from django_mqlite.celery.results import chords
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain

pytestmark = pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")


@pytest.fixture(autouse=True)
def _no_chord_is_left(app):
    yield
    assert not Record.objects.filter(kind__in=["chord", "part"]).exists()


@pytest.fixture
def calls():
    return []


@pytest.fixture
def note(task, calls):
    """A task that records its argument. As an errback it is sent, with the id of the task."""

    @task
    def note(value):
        calls.append(value)

    return note


@pytest.fixture
def small_bodies(settings):
    settings.MQLITE = {"MAX_BODY_BYTES": 5_000}


def outcome(canvas):
    result = canvas.delay()
    drain()
    return result.get()


@pytest.mark.sample
def test_chord_keeps_the_order_of_its_header(echo):
    header = [echo.s(n).set(priority=n) for n in range(5)]  # the last one runs first

    assert outcome(chord(header, echo.s())) == [0, 1, 2, 3, 4]


def test_header_may_be_a_generator(add, total):
    assert outcome(chord((add.s(n, n) for n in range(4)), total.s())) == 12


def test_nested_groups_keep_their_shape(add, echo):
    inner = chord([echo.s(1), echo.s(2)], group(echo.s(), echo.si(3)))
    header = [echo.s(10) | group(add.s(1), add.s(2)), echo.s(0), inner]

    assert outcome(chord(header, echo.s())) == [[11, 12], 0, [[1, 2], 3]]


def test_nested_group_that_ends_during_the_sending_does_not_end_the_chord(add, echo):
    def run_a_worker(**_):
        after_task_publish.disconnect(run_a_worker)
        drain()

    after_task_publish.connect(run_a_worker)
    header = [echo.s(10) | group(add.s(1), add.s(2)), echo.s(0), echo.s(1)]

    assert outcome(chord(header, echo.s())) == [[11, 12], 0, 1]


def test_nested_header_passes_on_results_that_are_not_stored(task, echo):
    @task(ignore_result=True)
    def double(number):
        return 2 * number

    header = [echo.s(1) | group(double.s(), double.si(2)), double.s(3)]

    assert outcome(chord(header, echo.s())) == [[2, 4], 6]


def test_join_does_not_wait_for_a_result_that_has_expired(app, add, echo, clock):
    app.conf.result_expires = 60
    app.conf.result_chord_join_timeout = 0.01
    header = [echo.s(1) | group(add.s(1), add.s(2)), echo.s(0).set(countdown=3_600)]
    result = chord(header, echo.s()).delay()
    drain()

    clock.advance(7_200_000)
    drain()

    assert result.get() == [[2, 3], 0]


def test_group_may_be_the_body(echo, total):
    assert outcome(chord([echo.s(1), echo.s(2)], group(total.s(), echo.s()))) == [3, [1, 2]]


def test_member_can_add_to_its_chord(task, echo, total):
    @task(bind=True)
    def spawn(self):
        self.add_to_chord(echo.s(10))
        self.add_to_chord(group(echo.s(100), echo.s(1_000)) | total.s())
        return 1

    assert outcome(chord([spawn.s()], total.s())) == 1_111


@pytest.mark.rule("28.6")
def test_replaced_member_counts_once_with_the_new_result(task, add, echo):
    @task(bind=True)
    def spread(self, number):
        return self.replace(group(add.s(number, 1), add.s(number, 2)))

    assert outcome(chord([spread.s(10) | echo.s(), spread.s(20)], echo.s())) == [[11, 12], [21, 22]]


def test_frozen_chord_can_be_applied_again(echo, note, calls):
    canvas = chord([echo.s(1), echo.s(2)], note.s())
    canvas.freeze()

    outcome(canvas)
    outcome(canvas)

    assert calls == [[1, 2], [1, 2]]


def test_chord_applied_again_before_its_join_gets_every_result(
    task, echo, note, calls, monkeypatch
):
    monkeypatch.setattr(chords, "INTERNAL_PRIORITY", 0)

    @task
    def repeat():
        canvas.delay()

    canvas = chord([echo.s(1).set(priority=1), echo.s(2)], note.s())
    canvas.freeze()
    canvas.delay()
    repeat.delay()  # it and the first new member run before the join

    drain()

    assert calls == [[1, 2]]


def test_failed_chord_calls_each_style_of_errback_once(task, echo, fail, note, calls):
    @task
    def inline(request, error, traceback):
        calls.append((request.id, type(error)))

    body = echo.s().on_error(inline.s()).on_error(note.s()).on_error(note.si("immutable"))
    result = chord([fail.s(), echo.s(1), fail.s()], body).delay()

    drain()

    assert calls == [(result.id, ChordError), result.id, "immutable"]


FAILING_MEMBERS = {
    "chord": lambda ok, fail: chord([fail, ok()], ok()),
    "chord with a group as its body": lambda ok, fail: chord([fail], group(ok(), ok())),
    "chord with a chord as its body": lambda ok, fail: chord([fail], chord([ok()], ok())),
    "chain that ends in a group": lambda ok, fail: chain(fail, group(ok(), ok())),
}


@pytest.mark.rule("28.5")
@pytest.mark.parametrize("member", FAILING_MEMBERS.values(), ids=FAILING_MEMBERS)
def test_failure_in_a_nested_canvas_fails_the_outer_chord(member, echo, fail, note, calls):
    header = [member(lambda: echo.si(1), fail.si()), note.si("last").set(priority=-1)]
    result = chord(header, echo.s().on_error(note.si("errback"))).delay()

    drain()

    assert isinstance(result.result, ChordError)
    assert calls == ["last", "errback"]


def test_errback_of_nested_chords_is_called_once(echo, fail, note, calls):
    canvas = chord([chord([chord([fail.s()], echo.s())], echo.s()), echo.s(1)], echo.s())
    result = canvas.on_error(note.si("errback")).delay()

    drain()

    assert (result.state, calls) == ("FAILURE", ["errback"])


def test_failed_link_fails_the_group_after_it(echo, fail):
    result = (fail.s() | group(echo.s(), echo.s())).delay()

    drain()

    assert [member.state for member in result.results] == ["FAILURE", "FAILURE"]


def test_results_of_a_chord_may_exceed_the_limit_of_one_message(task, echo):
    @task(bind=True)
    def retried(self, texts):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return texts

    texts = ["x" * 11_000] * 100

    assert outcome(chord(map(echo.s, texts), retried.s() | echo.s())) == texts


def test_body_that_is_too_large_fails_its_chord_until_a_redrive(settings, task, echo, note, calls):
    @task
    def text():
        return "x" * 3_900

    settings.MQLITE = {"MAX_BODY_BYTES": 4_000}
    result = chord([text.s() for _ in range(70)], echo.s().on_error(note.s())).delay()

    drain()

    with pytest.raises(ChordError, match="MessageTooLarge"):
        result.get()
    assert calls == [result.id]

    settings.MQLITE = {}
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()

    assert echo.AsyncResult(result.id).get() == ["x" * 3_900] * 70


@pytest.mark.parametrize(
    "text", ["я" * 200_000, "\\u044f \\я \0 \ud800 😀 \u2028"], ids=["cyrillic", "escapes"]
)
def test_text_is_stored_as_utf_8(echo, text):
    assert outcome(echo.s(text)) == text


@pytest.mark.usefixtures("only_existing_queues")
def test_body_with_an_unknown_queue_fails_its_chord(echo):
    with pytest.raises(ChordError, match="no queue 'missing'"):
        outcome(chord([echo.s(1)], echo.s().set(queue="missing")))


def test_result_above_the_size_limit_fails_its_task(small_bodies, task):
    @task
    def text():
        return "x" * 5_000

    with pytest.raises(EncodeError, match="5,000"):
        outcome(text.s())


def test_large_exception_still_fails_its_chord(small_bodies, task, echo):
    @task
    def complain():
        raise ValueError("x" * 6_000)

    result = chord([complain.s()], echo.s()).delay()

    drain()

    assert type(result.parent.results[0].result) is ValueError
    assert result.state == "FAILURE"


def test_many_children_do_not_count_as_the_result(small_bodies, task, echo):
    @task
    def fan_out():
        group(echo.s(n).set(task_id=f"{n:0100}", countdown=60) for n in range(50)).delay()
        return "sent"

    assert outcome(fan_out.s()) == "sent"
    assert Message.objects.filter(state="scheduled").count() == 50


def test_task_received_shows_the_errbacks_and_the_chord(echo, note, request):
    def receive(request, **_):
        received.append((request.errbacks, request.chord))

    received = []
    task_received.connect(receive)
    request.addfinalizer(lambda: task_received.disconnect(receive))

    outcome(chord([echo.s(1).on_error(note.s())], echo.s()))

    (errback,), body = received[0]
    assert (errback["task"], body["task"]) == ("note", "echo")


def test_get_reads_the_parents_only_once_per_interval(app, calls, monkeypatch):
    pauses = []
    fake_time = SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses))
    monkeypatch.setattr(backend, "time", fake_time)
    monkeypatch.setattr(
        backend, "next_notification", lambda using: SimpleNamespace(wait=pauses.append)
    )
    monkeypatch.setattr(backend, "_prepare_to_wait", lambda: None)

    with pytest.raises(CeleryTimeoutError):
        list(app.backend.get_many(["unsent"], timeout=0.9, on_interval=lambda: calls.append(1)))

    assert len(pauses) > 20
    assert len(calls) == 2


def test_urgent_chord_does_not_wait_for_the_backlog(task):
    @task
    def note(name):
        names.append(name)

    names = []
    note.delay("backlog")
    chord([note.si("member").set(priority=9)], note.si("body").set(priority=9))()

    drain()

    assert names == ["member", "body", "backlog"]


def test_replacing_group_survives_the_rollback_of_its_atomic_block(task, add, total):
    @task(bind=True)
    def split(self):
        with transaction.atomic():
            return self.replace(group(add.s(1, 2), add.s(3, 4)))

    result = (split.s() | total.s()).delay()
    drain(raise_errors=True)

    assert result.result == 10


@pytest.mark.rule("28.6")
@pytest.mark.parametrize("kind", ["tasks", "generator", "chains", "chord"])
def test_replacement_of_a_member_keeps_the_order_of_its_header(task, echo, kind):
    @task(bind=True)
    def spread(self):
        header = [echo.s(n).set(priority=n, task_id=f"{9 - n}") for n in range(5)]  # both reversed
        replacements = {
            "tasks": lambda: group(header),
            "generator": lambda: group(member for member in header),
            "chains": lambda: group([echo.s(0) | member.set(immutable=True) for member in header]),
            "chord": lambda: chord(header, echo.s()),
        }
        return self.replace(replacements[kind]())

    assert outcome(chord([echo.s("a"), spread.s(), echo.s("b")], echo.s())) == [
        "a",
        [0, 1, 2, 3, 4],
        "b",
    ]

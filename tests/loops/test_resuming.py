"""A later attempt continues a loop at the item that was not finished."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from asgiref.sync import sync_to_async
from django.db import transaction
from django.urls import reverse

from django_mqlite import Reject, Retry
from django_mqlite.loops import attempt
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.progress.reports import read_report
from django_mqlite.progress.tokens import ProgressToken
from django_mqlite.task_backend import Call
from django_mqlite.testing import drain
from django_mqlite.worker.claiming.poison_messages import is_poison_candidate
from django_mqlite.worker.upkeep.registry import release_all
from django_mqlite.workflows import batch, workflow
from tests.support.stepped_worker import make_worker  # noqa: F401 - a fixture

from . import project
from .project import Moment, Reader

pytestmark = [pytest.mark.rule("32.1"), pytest.mark.rule("32.2")]

ALL = [1, 2, 3, 4, 5, 6]

sources = pytest.mark.parametrize(
    "items",
    [Reader.objects.all, lambda: range(1, 7), lambda: iter(ALL)],
    ids=["rows", "range", "iterator"],
)


def status(result):
    result.refresh()
    return result.status


def token_of(message):
    return ProgressToken(message.pk, message.enqueued_at, 0, "en", False, False)


def drain_in_steps(items):
    """Interrupt the loop after each so many items; return the number of deliveries."""
    return sum(map(len, iter(lambda: drain(interrupt_after=items, raise_errors=True), [])))


@pytest.mark.sample
@sources
@pytest.mark.parametrize("failing", [[1], [4], [6], [4, 4], [3, 4]], ids=str)
def test_retry_continues_at_the_failed_item(enqueue, visits, items, failing):
    visits.failing += failing
    result = enqueue(visits.of(items))

    drain()

    assert (visits, status(result), len(result.errors)) == (ALL, "SUCCESSFUL", len(failing))


@sources
def test_error_after_the_loop_repeats_no_item(enqueue, visits, items):
    def body(context):
        visits.of(items)(context)
        visits("end")

    visits.failing.append("end")
    enqueue(body)

    drain()

    assert visits == [*ALL, "end"]


def test_error_counts_although_the_loop_has_advanced(enqueue, visits):
    visits.failing.append(4)
    result = enqueue(visits.of(Reader.objects.all), max_attempts=1)

    drain()

    assert (visits, status(result)) == ([1, 2, 3], "FAILED")
    assert (result.progress["fraction"], result.progress["text"]) == (0.5, "3 / 6")


@pytest.mark.parametrize("into", [None, "other"])
def test_retry_by_hand_continues(enqueue, visits, make_queue, into):
    make_queue("other")
    visits.failing.append(4)
    enqueue(visits.of(Reader.objects.all), max_attempts=1)
    drain()

    DeadLetter.objects.all().retry(into=into)
    drain()

    assert visits == ALL


def test_edited_call_starts_over(enqueue, visits, admin_client):
    visits.failing.append(3)
    enqueue(visits.of(Reader.objects.all), max_attempts=1)
    drain()

    id = DeadLetter.objects.get().pk
    form = admin_client.get(reverse("admin:django_mqlite_deadletter_edit", args=[id]))
    assert "Its loop starts over" in form.text

    DeadLetter.objects.redrive_with(id, {"args": [2], "kwargs": {}})
    drain()

    assert visits == [1, 2, *ALL]


def test_requested_retry_continues(enqueue, visits):
    def body(context):
        for number in context.iterate(range(1, 7)):
            if number == 4 and "waited" not in visits:
                visits("waited")
                raise Retry(delay=30, counts=False)
            visits(number)

    enqueue(body)

    drain()

    assert visits == [1, 2, 3, "waited", 4, 5, 6]


# Stops


@pytest.mark.sample
def test_stop_is_free_however_often_it_happens(enqueue, visits):
    result = enqueue(visits.of(lambda: range(30)), max_attempts=1)

    deliveries = drain_in_steps(1)

    assert (visits, deliveries) == (list(range(30)), 30)
    assert (status(result), result.errors, result.attempts) == ("SUCCESSFUL", [], 1)


def test_stopped_call_waits_with_its_progress(enqueue, visits, caplog):
    result = enqueue(visits.of(Reader.objects.all))

    with caplog.at_level("INFO"):
        (message,) = drain(interrupt_after=3)

    report = read_report(token_of(message))
    assert (visits, message.state, status(result)) == ([1, 2, 3], "active", "READY")
    assert (report.status, report.percent, report.text) == ("waiting", 50, "3 / 6")
    assert {record.levelname for record in caplog.records} == {"INFO"}
    assert "will continue its loop: its worker is stopping" in caplog.text
    assert not result.cancel()  # it has started


def test_stopped_call_outlives_its_time_to_live(enqueue, visits, clock):
    enqueue(visits.of(Reader.objects.all), ttl="1m")
    drain(interrupt_after=3)

    clock.advance(3_600)
    drain()

    assert visits == ALL


def test_stopped_call_keeps_its_place_in_its_group(enqueue, visits):
    for _ in range(2):
        enqueue(visits.of(lambda: range(3)), group_id="a")

    drain_in_steps(2)

    assert visits == [0, 1, 2, 0, 1, 2]


@pytest.mark.parametrize("reaction", ["returns", "raises", "rejects"])
def test_stop_holds_whatever_the_task_does_then(enqueue, visits, reaction):
    def body(context):
        try:
            visits.of(Reader.objects.all)(context)
        except BaseException:  # noqa: BLE001
            if reaction != "returns":
                raise (OSError if reaction == "raises" else Reject)("cleanup") from None

    result = enqueue(body, max_attempts=1)

    drain_in_steps(2)

    assert (visits, status(result)) == (ALL, "SUCCESSFUL")


@pytest.mark.parametrize("scope", [{}, {"key": "k"}, {"group": "g"}], ids=str)
def test_pause_stops_the_loop_until_it_is_resumed(enqueue, visits, scope):
    def body(context):
        for number in context.iterate(ALL):
            visits(number)
            if number == 2:
                Queue.objects.get(name="default").pause(**scope)

    result = enqueue(body, max_attempts=1, limit_key="k", group_id="g")
    drain()
    assert (visits, status(result)) == ([1, 2], "READY")

    Queue.objects.get(name="default").resume(**scope)
    drain()

    assert (visits, status(result)) == (ALL, "SUCCESSFUL")


def test_pause_of_another_key_or_group_does_not_stop_the_loop(enqueue, visits):
    Queue.objects.get(name="default").pause(key="g")
    Queue.objects.get(name="default").pause(group="k")
    enqueue(visits.of(lambda: ALL), limit_key="k", group_id="g")

    assert (len(drain()), visits) == (1, ALL)


@pytest.mark.rule("17.14")
def test_loop_that_requests_a_pause_continues_after_it(enqueue, visits):
    def body(context):
        for number in context.iterate(ALL):
            if number == 3 and not context.task_result.errors:
                raise Retry(delay=30, pause="key")
            visits(number)

    enqueue(body, limit_key="k")
    drain(retries=False)
    assert [pause.key for pause in Queue.objects.get(name="default").pauses()] == ["k"]

    drain()
    assert visits == ALL


def test_discard_stops_the_loop_and_a_retry_continues(enqueue, visits):
    def body(context):
        for number in context.iterate(ALL):
            visits(number)
            if number == 2:
                context.task_result.discard()

    result = enqueue(body)
    drain()
    assert (visits, status(result)) == ([1, 2], "FAILED")

    DeadLetter.objects.all().retry(discarded=True)
    drain()

    assert (visits, status(result)) == (ALL, "SUCCESSFUL")


# In a worker, which saves once a second


@pytest.fixture
def every_item_is_checked(monkeypatch):
    monkeypatch.setattr(attempt, "CHECK_INTERVAL", 0)


def stored_text():
    return Message.objects.get().progress["text"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("every_item_is_checked")
class TestWorker:
    def test_position_is_saved_once_a_second_and_after_its_item(self, enqueue, make_worker, clock):  # noqa: F811
        saved = []

        def body(context):
            for _ in context.iterate(ALL):
                saved.append(stored_text()[0])
                clock.advance(0.5)

        enqueue(body)

        make_worker("default").step()

        assert "".join(saved) == "002244"

    def test_failure_saves_the_last_second(self, enqueue, visits, make_worker):  # noqa: F811
        visits.failing.append(4)
        enqueue(visits.of(Reader.objects.all))

        make_worker("default").step()
        assert stored_text() == "3 / 6"
        drain()

        assert visits == ALL

    @pytest.mark.parametrize("later_items", [1, 5])
    def test_old_attempt_cannot_move_the_position_of_a_running_or_further_one(
        self, enqueue, visits, make_worker, later_items  # noqa: F811
    ):  # fmt: skip
        def old(context):
            for number in context.iterate(ALL):
                if number == 3:
                    Message.objects.release(
                        context.message.pk, seen=context.message.lease_fingerprint
                    )
                    project.body = visits.of(lambda: ALL)
                    drain(interrupt_after=later_items)
                    if later_items == 1:
                        claimed.extend(Message.objects.claim("default"))
                    context.message.delivery.claim.lose()

        claimed = []
        enqueue(old)
        worker = make_worker("default")

        worker.run_handlers()
        worker.consumer.poll(claim=False)
        for message in claimed:
            message.abandon()
        drain()

        assert visits == ALL

    def test_item_that_has_seen_should_stop_is_unfinished(self, enqueue, visits, make_worker):  # noqa: F811
        def body(context):
            for number in context.iterate(ALL):
                if number == 3 and context.message.claimed_token == token:
                    context.task_result.discard()
                    context.message.delivery.claim.lose()
                if not context.should_stop:
                    visits(number)

        enqueue(body)
        worker = make_worker("default")
        token = worker.pool.running[0].claimed_token

        worker.step()
        DeadLetter.objects.all().retry(discarded=True)
        drain()

        assert visits == ALL


# Timeouts and progress


@pytest.mark.parametrize(("slow", "errors"), [(None, 0), (3, 1)])
def test_timeout_limits_the_time_between_two_items(enqueue, visits, clock, slow, errors):
    def body(context):
        for number in context.iterate(ALL):
            clock.advance(11 if number == slow else 9)
            visits(number)

    result = enqueue(body, timeout=10)

    drain()

    assert (visits, status(result)) == (ALL, "SUCCESSFUL")
    assert [e.exception_class for e in result.errors] == [TimeoutError] * errors


def test_skipping_finished_items_does_not_add_up_to_the_timeout(enqueue, visits, clock):
    def slow_items():
        for number in ALL:
            clock.advance(4)
            yield number

    result = enqueue(visits.of(slow_items), timeout=10, max_attempts=1)

    drain_in_steps(4)

    assert (visits, status(result)) == (ALL, "SUCCESSFUL")


def test_progress_of_an_unknown_length_has_no_fraction(enqueue, visits):
    result = enqueue(visits.of(lambda: iter(ALL)))

    (message,) = drain(interrupt_after=2)

    result.refresh()
    assert (result.progress["fraction"], result.progress["text"]) == (None, "2")
    assert read_report(token_of(message)).text == "2"


def test_own_progress_replaces_that_of_the_loop(enqueue, visits):
    def body(context):
        for number in context.iterate(ALL):
            visits(number)
            context.set_progress(0.1, f"at {number}")

    enqueue(body)

    drain(interrupt_after=2)
    assert stored_text() == "at 2"
    drain()

    assert visits == ALL


# Several loops


def test_two_loops_over_one_model_keep_their_positions(enqueue, visits):
    def body(context):
        for loop in "ab":
            for reader in context.iterate(Reader.objects.all()):
                visits(f"{loop}{reader.pk}")

    visits.failing += ["a6", "b1", "b4"]
    enqueue(body)

    drain()

    assert visits == [f"{loop}{number}" for loop in "ab" for number in ALL]


def test_loop_is_not_taken_for_one_with_an_opposite_filter(enqueue, visits):
    def body(context):
        for campaign in pending.copy():
            visits.of(lambda c=campaign: Reader.objects.filter(campaign=c))(context)
            pending.remove(campaign)

    Reader.objects.filter(pk__lte=3).update(campaign=2)
    pending = [1, 2]
    enqueue(body)

    drain_in_steps(2)

    assert visits == [4, 5, 6, 1, 2, 3]


def test_loop_continues_after_its_filter_has_been_narrowed(enqueue, visits):
    enqueue(visits.of(lambda: Reader.objects.filter(campaign=1)))
    drain(interrupt_after=2)

    project.body = visits.of(lambda: Reader.objects.filter(campaign=1, credit=0).exclude(pk=3))
    drain()

    assert visits == [1, 2, 4, 5, 6]


def over_pending(visits, kind, *, is_named=False):
    """Return a body that has a loop for each text, unless an earlier attempt has finished that."""

    def body(context):
        for text in pending.copy():
            visits.of(lambda text=text: kind(text), name=text if is_named else None)(context)
            pending.remove(text)

    pending = ["", "ab", "cde", "fg"]
    return body


@pytest.mark.parametrize(("kind", "is_named"), [(iter, True), (list, False)])
@pytest.mark.parametrize("items", [1, 3])
def test_loop_is_found_although_an_earlier_one_is_left_out(enqueue, visits, kind, is_named, items):
    enqueue(over_pending(visits, kind, is_named=is_named))

    drain_in_steps(items)

    assert "".join(visits) == "abcdefg"


def test_iterator_is_not_skipped_for_another_one_that_has_ended(enqueue, visits):
    def body(context):
        for text in pending.copy():
            visits.of(lambda text=text: iter(text))(context)
            pending.remove(text)

    pending = ["ab", "cde"]
    enqueue(body)

    with pytest.raises(ValueError, match="give each a name"):
        drain_in_steps(3)


@pytest.mark.parametrize("kind", [list, iter])
@pytest.mark.parametrize(("before", "later"), [([1, 2, 3], [1, 3]), ([], [1])], ids=str)
def test_ended_loop_over_other_items_does_not_start_over(enqueue, visits, kind, before, later):
    def body(context):
        visits.of(lambda: kind(items))(context)
        visits.of(lambda: "ab")(context)

    items = before
    enqueue(body)
    drain(interrupt_after=len(before) + 1)

    items = later
    with pytest.raises(ValueError, match="its items differ"):
        drain(raise_errors=True)

    assert visits == [*before, "a"]


def test_empty_loop_has_ended_too(enqueue):
    def body(context):
        context.iterate(Reader.objects.all()).each(Reader.delete)
        context.iterate(ALL).each(lambda number: Reader.objects.create(pk=number))

    enqueue(body)
    Reader.objects.all().delete()

    drain_in_steps(3)

    assert Reader.objects.count() == 6


@pytest.mark.parametrize(
    ("kind", "later", "name"), [(list, [], None), (iter, [], None), (list, [9], "a")], ids=str
)
def test_ended_loop_over_pending_work_does_not_block_the_next(enqueue, visits, kind, later, name):
    def body(context):
        visits.of(lambda: kind(pending), name=name)(context)
        visits.of(lambda: kind("abc"))(context)

    pending = [1, 2]
    enqueue(body)
    drain(interrupt_after=3)

    pending = later
    drain(raise_errors=True)

    assert visits == [1, 2, *"abc"]


def test_used_up_list_does_not_take_the_position_of_a_later_empty_one(enqueue, visits):
    def body(context):
        context.iterate(list(pending)).each(pending.remove)
        visits.of(lambda: ALL)(context)
        visits.of(list)(context)
        visits.of(lambda: "abc")(context)

    pending = ["x", "y"]
    enqueue(body)

    drain(interrupt_after=9)
    drain(raise_errors=True)

    assert visits == [*ALL, *"abc"]


def test_ended_loop_over_objects_is_not_taken_for_a_longer_one(enqueue, visits):
    def body(context):
        context.iterate([object()] * count).each(id)
        visits.of(Reader.objects.all)(context)

    count = 2
    enqueue(body)
    drain(interrupt_after=3)

    count = 3
    with pytest.raises(ValueError, match="its items differ"):
        drain(raise_errors=True)


def test_loop_over_another_day_is_another_loop(enqueue, visits):
    def body(context):
        for day in pending.copy():
            visits.of(lambda day=day: Moment.objects.filter(at__date=day.date()))(context)
            pending.remove(day)

    pending = [datetime(2030, 1, day, 12, tzinfo=UTC) for day in (1, 2)]
    moments = [day + timedelta(seconds=second) for day in pending for second in range(2)]
    Moment.objects.bulk_create(Moment(at=at) for at in moments)
    enqueue(body)

    drain_in_steps(3)

    assert visits == moments


@pytest.mark.parametrize("is_async", [False, True])
def test_break_leaves_its_item_unfinished_and_allows_another_loop(enqueue, visits, is_async):
    def body(context):
        for number in context.iterate(ALL):
            if number == 3:
                break
            visits(number)
        visits.of(lambda: "abc")(context)

    async def abody(context):
        async for number in context.iterate(ALL):
            if number == 3:
                break
            visits(number)
        async for letter in context.iterate("abc"):
            visits(letter)

    result = enqueue(abody, project.coroutine) if is_async else enqueue(body)

    drain_in_steps(1)

    assert (visits, status(result)) == ([1, 2, *"abc"], "SUCCESSFUL")


def test_loop_whose_error_was_caught_continues_in_the_retry(enqueue, visits):
    def body(context):
        with suppress(OSError):
            visits.of(lambda: ALL)(context)
        visits.of(lambda: "ab")(context)
        assert 6 in visits

    visits.failing.append(3)
    enqueue(body)

    drain()

    assert visits == [1, 2, *"ab", 3, 4, 5, 6]


def nested(context):
    for _ in context.iterate(ALL):
        context.iterate(ALL).each(str)


def twice(context):
    loop = context.iterate(iter(ALL))
    loop.each(str)
    loop.each(str)


def same_name(context):
    for _ in range(2):
        context.iterate(ALL, name="all").each(str)


def too_many(context):
    for _ in range(4):
        context.iterate([]).each(str)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (nested, "while another of its loops is running"),
        (twice, "has already run"),
        (same_name, "a loop with this name"),
        (lambda context: list(context.iterate(ALL)), "cannot be collected"),
        (too_many, "at most 3 loops"),
        (transaction.atomic(lambda context: context.iterate(ALL).each(str)), "in a transaction"),
    ],
)
def test_loop_that_could_not_resume_is_refused(enqueue, monkeypatch, body, text):
    monkeypatch.setattr(attempt, "MAX_LOOPS", 3)
    enqueue(body)

    with pytest.raises(Exception, match=text):
        drain(raise_errors=True)


def test_loop_that_never_runs_is_logged(enqueue, caplog):
    def body(context):
        context.iterate(ALL).each(str)
        context.iterate(ALL, atomic=True)

    enqueue(body)

    drain()

    assert caplog.text.count("has not run the loop") == 1


@pytest.mark.parametrize("failing", [[], [4]], ids=["stopped", "failed"])
def test_admin_shows_where_the_loop_continues(enqueue, visits, admin_client, failing):
    visits.failing += failing
    enqueue(visits.of(Reader.objects.all), max_attempts=1)

    (message,) = drain(interrupt_after=None if failing else 3)

    page = admin_client.get(
        reverse("admin:django_mqlite_message_change", args=[message.pk]), follow=True
    )
    assert "Its loop has reached item 3." in page.text


@pytest.mark.parametrize("advances", [False, True])
def test_loop_that_advances_between_crashes_does_not_run_alone(enqueue, clock, advances):
    def body(context):
        is_first = context.message.delivery_count == 1
        for index, _ in enumerate(context.iterate(ALL)):
            if index == int(is_first or advances):
                release_all("default", "drain()", "it was killed")
                raise OSError

    enqueue(body)
    for _ in range(2):
        clock.advance(3_600)
        with suppress(OSError):
            drain(raise_errors=True)
    Message.objects.run_now(Message.objects.get().pk)

    (message,) = Message.objects.claim("default")

    assert (message.delivery_count, is_poison_candidate(message)) == (3, not advances)


def test_atomic_task_is_refused(enqueue, visits):
    enqueue(visits.of(lambda: ALL), project.in_transaction)

    with pytest.raises(Exception, match=r"Pass atomic=True to iterate\(\) instead"):
        drain(raise_errors=True)

    assert visits == []


# Coroutines, batches and workflows


async def numbers():
    for number in ALL:
        await asyncio.sleep(0)
        yield number


@pytest.mark.parametrize("items", [Reader.objects.all, lambda: ALL, numbers])
@pytest.mark.parametrize("size", [None, 4])
def test_coroutine_resumes(enqueue, visits, items, size):
    async def body(context):
        async for item in context.iterate(items(), size=size):
            visits(item if size is None else "list")
            seen.extend(getattr(each, "pk", each) for each in (item if size else [item]))

    seen = []
    visits.failing.append("list" if size else 4)
    result = enqueue(body, project.coroutine)

    while drain(interrupt_after=1):
        pass

    assert (seen, status(result), len(result.errors)) == (ALL, "SUCCESSFUL", 1)


def test_coroutine_runs_an_atomic_loop_in_a_thread(enqueue, visits):
    async def body(context):
        await sync_to_async(context.iterate(Reader.objects, atomic=True).each)(visits)

    enqueue(body, project.coroutine)

    assert (drain_in_steps(2), visits) == (3, ALL)


def test_batch_waits_for_a_member_that_resumes(enqueue, visits, monkeypatch):
    monkeypatch.setattr(project, "body", visits.of(lambda: ALL))
    result = batch([Call(project.plain)], then=Call(project.plain))

    drain_in_steps(4)

    assert (visits, status(result)) == (ALL * 2, "SUCCESSFUL")


def test_member_cannot_add_calls_in_a_loop(enqueue, monkeypatch):
    def body(context):
        for number in context.iterate(ALL):
            context.batch.add([Call(project.follow_up, number)])

    monkeypatch.setattr(project, "body", body)
    batch([Call(project.plain)])

    with pytest.raises(BaseException, match=r"batch\.add\(\) cannot be called in a loop"):
        drain(raise_errors=True)


@workflow
def looping_run(flow):
    return flow.context.iterate(ALL).each(str)


def test_workflow_is_refused(enqueue):
    result = looping_run.enqueue()

    drain()

    assert status(result) == "FAILED"
    assert "cannot run in a workflow" in DeadLetter.objects.get().dead_letter_description

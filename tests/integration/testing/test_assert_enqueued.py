"""assert_enqueued(): messages and tasks that wait in a queue."""

from unittest.mock import ANY

import pytest
from django.db.transaction import atomic

from django_mqlite import QueueNotFound, TransactionRefused, enqueue, task
from django_mqlite.testing import drain
from tests.integration.tasks.calls import echo, greet, note
from tests.support.operations import claim_one, dead_letter

pytestmark = pytest.mark.django_db


def test_waiting_messages_are_returned_oldest_first(queue, assert_enqueued):
    first, later = enqueue("jobs", {"to": 7}), enqueue("jobs", {"to": 7}, delay=60)
    enqueue("jobs", {"to": 8})

    messages = assert_enqueued("jobs", data={"to": 7}, count=2)

    assert [message.pk for message in messages] == [first.pk, later.pk]
    assert len(assert_enqueued("jobs")) == 3


@pytest.mark.parametrize("count", [None, 1, 3])
def test_wrong_count_fails_and_lists_waiting_messages(queue, assert_enqueued, count):
    enqueue("jobs", {"to": 8})

    with pytest.raises(
        AssertionError,
        match=r"has 0 matching messages, .*\. Waiting messages:\n#\d+ ready.*'to': 8",
    ):
        assert_enqueued("jobs", data={"to": 7}, count=count)


def test_count_of_zero_expects_an_empty_queue(queue, assert_enqueued, settings):
    settings.MQLITE = {"TOKENS": ["of a project with plain messages"]}
    assert assert_enqueued("jobs", count=0) == []
    with pytest.raises(AssertionError, match="No messages are waiting"):
        assert_enqueued("jobs")

    enqueue("jobs", None)
    with pytest.raises(AssertionError, match="has 1 matching messages, expected 0"):
        assert_enqueued("jobs", count=0)


def test_locked_and_dead_lettered_messages_do_not_wait(queue, assert_enqueued):
    enqueue("jobs", None)
    claim_one("jobs")
    dead_letter("jobs")

    assert_enqueued("jobs", count=0)


def test_task_is_matched_by_arguments_and_queue(make_queue, assert_enqueued):
    make_queue("default")
    make_queue("mails")
    note.enqueue(1, two=3)
    echo.enqueue("x")
    echo.using(queue_name="mails").enqueue("x")

    for count, arguments in (
        (1, {"task": note}),
        (1, {"task": note, "args": [1], "kwargs": {"two": 3}}),
        (1, {"task": note, "args": (1,)}),
        (0, {"task": note, "args": [2]}),
        (2, {"task": echo}),
        (1, {"task": echo, "queue": "default"}),
    ):
        assert_enqueued(**arguments, count=count)
    with pytest.raises(AssertionError, match="have 0 matching"):
        assert_enqueued(note, kwargs={})
    assert_enqueued("default", count=2)
    assert_enqueued("mails", task=echo, count=1)
    assert_enqueued("mails", task=note, count=0)


def test_call_without_queue_and_task_is_refused(db, assert_enqueued):
    with pytest.raises(TypeError, match="needs a queue or a task"):
        assert_enqueued(data=1)


@pytest.mark.parametrize("count", [None, 0])
def test_unknown_queue_is_an_error(queue, assert_enqueued, count):
    with pytest.raises(QueueNotFound, match="jobs"):
        assert_enqueued("jobz", count=count)


@pytest.mark.parametrize("name", ["", 5])
def test_invalid_queue_name_is_refused(queue, assert_enqueued, name):
    with pytest.raises((TypeError, ValueError), match="name must"):
        assert_enqueued(name, count=0)


def test_arguments_without_a_task_match_calls_of_any_task(make_queue, assert_enqueued):
    make_queue("default")
    enqueue("default", {"args": [1], "kwargs": {"two": 3}})
    note.enqueue(1, two=3)
    echo.enqueue(1)

    assert_enqueued("default", args=[1], count=2)
    assert_enqueued("default", kwargs={"two": 3}, count=1)
    for arguments in ({"args": [99]}, {"kwargs": {"two": 99}}):
        with pytest.raises(AssertionError, match="has 0 matching messages"):
            assert_enqueued("default", **arguments)


def test_expected_values_are_compared_as_they_are_stored(make_queue, assert_enqueued):
    """Otherwise count=0 would hold for a message that is there."""
    make_queue("default")
    enqueue("default", {"size": (3, 4)})
    note.enqueue([3, 4], size=[5, 6])

    assert_enqueued("default", data={"size": (3, 4)}, count=1)
    assert_enqueued(task=note, args=[(3, 4)], kwargs={"size": (5, 6)}, count=1)
    assert_enqueued(task=note, args=[ANY], count=1)


@pytest.mark.parametrize(
    "arguments",
    [{"args": "ab"}, {"args": {"a": 1}}, {"kwargs": [1]}, {"task": "shop.tasks.charge"}],
    ids=str,
)
def test_argument_of_the_wrong_type_is_refused(queue, assert_enqueued, arguments):
    with pytest.raises(TypeError, match=f"^{next(iter(arguments))} must be"):
        assert_enqueued("jobs", **arguments, count=0)


@task(takes_context=True)
def thumbnail(context, photo_id, size="small", *, crop=(0, 0)): ...


@task
def variadic(first=0, /, second=0, *rest, **more): ...


def test_task_may_come_first(make_queue, assert_enqueued):
    make_queue("default")
    make_queue("mails")
    echo.enqueue(1)

    assert_enqueued(echo, count=1)
    assert_enqueued(note, count=0)
    assert_enqueued(echo, queue="mails", count=0)
    with pytest.raises(TypeError, match="a function with @task"):
        assert_enqueued(echo.func)
    with pytest.raises(TypeError, match="takes one task"):
        assert_enqueued(echo, 1)
    with pytest.raises(TypeError, match="takes one task"):
        assert_enqueued(echo, task=note)


def test_arguments_match_every_spelling_of_a_call(make_queue, assert_enqueued):
    make_queue("default")
    thumbnail.enqueue(1)
    thumbnail.enqueue(photo_id=1)
    thumbnail.enqueue(1, "small")
    thumbnail.enqueue(1, size="small", crop=(0, 0))

    for count, arguments in (
        (4, {"args": iter([1])}),
        (4, {"args": [ANY, "small"]}),
        (4, {"kwargs": {"photo_id": 1}}),
        (4, {"args": [], "kwargs": {"photo_id": 1, "size": "small", "crop": (0, 0)}}),
        (0, {"kwargs": {"photo_id": 2}}),
        (4, {"kwargs": {"crop": (0, 0)}}),
        (4, {"kwargs": {"size": "small"}}),
        (0, {"kwargs": {"size": "large"}}),
        (0, {"args": [1, "large"]}),
        (0, {"args": [2], "kwargs": {"photo_id": 1}}),
    ):
        assert_enqueued(thumbnail, **arguments, count=count)


@pytest.mark.parametrize("arguments", [{}, {"kwargs": {"size": "small"}}])
def test_count_of_zero_fails_for_a_call_in_another_queue(make_queue, assert_enqueued, arguments):
    make_queue("default")
    make_queue("mails")
    thumbnail.using(queue_name="mails").enqueue(1)

    with pytest.raises(AssertionError, match="The queues have 1 matching calls, expected 0"):
        assert_enqueued(thumbnail, **arguments, count=0)


def test_misspelled_parameter_is_refused(make_queue, assert_enqueued):
    make_queue("default")

    with pytest.raises(TypeError, match=r"no parameter 'photo'.*'photo_id'"):
        assert_enqueued(thumbnail, kwargs={"photo": 1}, count=0)
    assert_enqueued(variadic, kwargs={"photo": 1}, count=0)


PARTS = [
    {"args": [1]},
    {"kwargs": {"photo_id": 1}},
    {"kwargs": {"photo_id": ANY}},
    {"args": [2], "kwargs": {}},
    {"args": [1], "kwargs": {"crop": (0, 0)}},
]


def test_part_of_the_arguments_does_not_match(make_queue, assert_enqueued):
    make_queue("default")
    thumbnail.enqueue(1, "large")
    thumbnail.enqueue(photo_id=2, size="large")

    for count, arguments in (
        (1, {"args": [2]}),
        (2, {"kwargs": {"size": "large"}}),
        (0, {"kwargs": {"size": "small"}}),
        (2, {"args": [ANY], "kwargs": {"size": "large"}}),
    ):
        assert_enqueued(task=thumbnail, **arguments, count=count)
    for arguments in PARTS:
        with pytest.raises(AssertionError, match="have 0 matching"):
            assert_enqueued(thumbnail, **arguments)


@pytest.mark.parametrize("arguments", PARTS, ids=str)
def test_count_of_zero_fails_whatever_the_omitted_arguments_are(
    make_queue, assert_enqueued, arguments
):
    make_queue("default")
    thumbnail.enqueue(1, "large")
    thumbnail.enqueue(photo_id=2, size="large")

    for place in (thumbnail, "default"):
        with pytest.raises(AssertionError, match=r"[12] matching calls, expected 0"):
            assert_enqueued(place, **arguments, count=0)


def test_variadic_and_decorated_tasks_are_matched(make_queue, assert_enqueued):
    make_queue("default")
    variadic.enqueue(1, 2, first=9)
    variadic.enqueue(1, 2, 3, first=9)
    greet.enqueue("ann")

    assert_enqueued(variadic, args=[1], kwargs={"second": 2, "first": 9}, count=1)
    assert_enqueued(variadic, kwargs={"second": 2, "first": 1}, count=0)
    assert_enqueued(greet, kwargs={"greeting": "ann"}, count=0)


def test_failure_lists_calls(make_queue, assert_enqueued):
    make_queue("default")
    for id in range(12):
        thumbnail.enqueue(id)

    with pytest.raises(AssertionError, match=r"(?s)thumbnail\(photo_id=0\)\n.*and 2 more") as error:
        assert_enqueued(echo)

    assert "message" not in str(error.value)


def test_errors_of_drain_have_no_words_of_brokers(make_queue):
    make_queue("default")
    echo.enqueue(1), echo.enqueue(2)

    with atomic(), pytest.raises(TransactionRefused, match=r"^drain\(\) cannot"):
        drain()
    with pytest.raises(TypeError, match="names of queues, not the task"):
        drain(echo)
    with pytest.raises(AssertionError, match="more work due") as error:
        drain("default", limit=1)

    assert error.typename == "TooManyAttempts"

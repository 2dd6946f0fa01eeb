"""An enqueue recognizes an earlier call by its request's key, or by a former unique key."""

from functools import partial

import pytest

from django_mqlite import DuplicateConflict, QueueNotFound, enqueue, enqueue_many
from django_mqlite.message import TASK
from django_mqlite.message.task_properties import key_of_task, key_with_models
from django_mqlite.models import Message
from django_mqlite.queue.sending.enqueue import new_messages_of
from django_mqlite.queue.sending.idempotency import enqueue_once
from django_mqlite.types import NewMessage
from tests.support.middleware import middleware
from tests.support.operations import claim_one

pytestmark = pytest.mark.usefixtures("queue")

DEBOUNCED = {"delay_ms": 1_000, "debounce_max_ms": 5_000}


def request(key="k", data="a", queue="jobs"):
    return enqueue_once("default", queue, partial(enqueue, queue, data), key=key, data_sha256=data)


def call(key, body=b"{}", content_type=TASK, **fields):
    return NewMessage("jobs", body, content_type, subject="task", unique_key=key, **fields)


@pytest.fixture(params=["alone", "in bulk"])
def send(request):
    if request.param == "alone":
        return partial(enqueue, "jobs")
    return lambda message: enqueue_many("jobs", [call(None), message])[1]


def test_key_of_a_request_outlives_its_message_by_a_day(clock):
    first = request()
    claim_one("jobs").complete()

    clock.advance(86_399.999)
    assert (request(), Message.objects.count()) == (first.pk, 0)
    clock.advance(0.001)
    assert request() == Message.objects.get()


def test_key_of_a_request_is_bound_to_its_data():
    request()

    with pytest.raises(DuplicateConflict):
        request(data="b")

    assert request(key="other", data="b").data == "b"


def test_request_for_a_missing_queue_is_refused():
    with pytest.raises(QueueNotFound):
        request(queue="missing")


@pytest.mark.parametrize(("suffix", "is_duplicate"), [(":a", True), (":b", False), ("", False)])
def test_former_key_matches_with_the_same_suffix(send, suffix, is_duplicate):
    old = send(call("old:a"))

    new = send(call(f"new{suffix}", equal_keys="1st\nold"))

    assert (new.duplicate, new == old) == (is_duplicate, is_duplicate)


def test_debounced_call_replaces_the_holder_of_a_former_key(send):
    old = send(call("old", b"1", **DEBOUNCED))

    new = send(call("new", b"2", equal_keys="old", **DEBOUNCED))

    old.refresh_from_db()
    assert (new, new.replaced, bytes(old.body)) == (old, True, b"2")


@pytest.mark.parametrize(
    ("model", "content_type", "is_duplicate"),
    [("shop.order", TASK, True), ("shop.item", TASK, False), ("shop.order", "text/plain", False)],
)
def test_key_without_models_matches_a_call_with_the_same_models(
    send, model, content_type, is_duplicate
):
    send(call("k", b'["shop.order"]'))

    new = send(call(key_of_task("task", key_with_models("k", [model])), content_type=content_type))

    assert new.duplicate is is_duplicate


@pytest.mark.parametrize(
    ("fields", "is_replaced"),
    [
        ({}, True),
        ({"subject": "other"}, False),
        ({"content_type": "text/plain"}, False),
        ({"group_id": "g"}, False),
    ],
    ids=str,
)
def test_debounced_call_replaces_only_the_same_task(fields, is_replaced):
    first = call("k", **DEBOUNCED)
    enqueue("jobs", first)

    assert enqueue("jobs", first._replace(**fields)).replaced is is_replaced


@pytest.mark.parametrize(("age", "is_held"), [(9.999, True), (10, False), (11, False)])
def test_unique_key_is_free_from_the_moment_of_expiry(send, clock, age, is_held):
    send(call("k", ttl_ms=10_000))
    clock.advance(age)

    assert send(call("k")).duplicate is is_held


@pytest.mark.parametrize("ms", [0, 1])
def test_duplicate_counts_as_replaced_only_if_it_is_debounced(make_queue, ms):
    make_queue("once", dedup_window=60)
    message = call("k", delay_ms=ms, debounce_max_ms=ms)._replace(queue="once")
    enqueue("once", message)

    second = enqueue("once", message._replace(body=b"2"))

    assert (second.duplicate, second.replaced) == (True, bool(ms))


def test_forwarded_call_does_not_run_the_middleware_again(settings):
    settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=lambda message: {"a": "b"})]}

    assert new_messages_of("jobs", [call("k")], {}) == [call("k")]

"""An edited child keeps its place in its run, or the edit is refused."""

import pytest
from django.tasks import task

from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import Call, task_options
from django_mqlite.testing import drain
from django_mqlite.workflows import batch
from tests.integration.admin.pages import page_of
from tests.support.operations import row_of
from tests.support.runs import (
    broken,
    counting,
    default_queue,  # noqa: F401
    done,
    note,
    redrive,
    saga,
    start,
    value_of,
)

pytestmark = pytest.mark.rule("7.6")


@task()
def ship(parcel):
    return note(parcel)


@task()
@task_options(group_id="{parcel}")
def ship_in_order(parcel):
    return note(parcel)


@pytest.fixture(autouse=True)
def _typo(default_queue):  # noqa: F811
    broken.add("typo")


def shipping(flow):
    return flow.gather("parcels", [Call(ship, "typo"), Call(ship.using(run_after=60), "second")])


def failed_child():
    return DeadLetter.objects.get(reply_to__isnull=False)


def edit(parcel="first"):
    return DeadLetter.objects.redrive_with(failed_child().pk, {"args": [parcel], "kwargs": {}})


def test_run_gets_the_result_of_the_edited_child(clock):
    run = start(saga(shipping))
    drain()

    edit()
    clock.advance(60)
    drain()

    assert (value_of(run), done) == (["first", "second"], ["charge", "second", "first"])


def test_failed_run_is_resumed_with_its_edited_child(clock):
    run = start(shipping)
    drain()
    clock.advance(60)
    drain()

    edit()
    drain()
    redrive(run)
    drain()

    assert (value_of(run), done) == (["first", "second"], ["second", "first"])


def test_child_of_a_run_that_has_refunded_is_not_edited(clock):
    start(saga(shipping))
    drain()
    clock.advance(60)
    drain()
    before = row_of(failed_child())

    with pytest.raises(ValueError, match=r"does not wait for it.* rejected on purpose"):
        edit()

    drain()
    assert (row_of(failed_child()), done) == (before, ["charge", "second", "refund"])


def test_edit_is_offered_only_while_the_run_awaits_the_child(clock, admin_client):
    start(saga(shipping))
    drain()
    assert "Edit and retry" in admin_client.get(page_of(failed_child())).text

    clock.advance(60)
    drain()

    assert "Edit and retry" not in admin_client.get(page_of(failed_child())).text


def test_callback_counts_the_edited_member(clock):
    batch([Call(ship, "typo"), Call(ship.using(run_after=60), "second")], then=counting())
    drain()

    edit()
    clock.advance(60)
    drain()

    assert done == ["second", "first", (2, 0)]


def test_edited_child_keeps_what_it_has_from_its_run():
    start(shipping, limit_key="acme", correlation_id="order-1")
    drain()

    copy = edit()

    assert (copy.limit_key, copy.correlation_id) == ("acme", "order-1")


def test_child_is_not_moved_into_the_group_of_its_run():
    calls = [Call(ship_in_order, "typo"), Call(ship.using(run_after=60), "second")]
    start(lambda flow: flow.gather("parcels", calls), group_id="order")
    drain()

    with pytest.raises(ValueError, match="behind its own run"):
        edit("order")

    assert Message.objects.filter(group_id="order").count() == 1

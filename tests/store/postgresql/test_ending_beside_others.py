"""A transaction of the caller ends the head of an ordering group that another transaction holds."""

from contextlib import nullcontext

import pytest
from django.contrib.auth.models import Group, User
from django.db import connection, transaction

from django_mqlite import enqueue
from django_mqlite.models import Queue
from django_mqlite.queue.delivery import ordering_groups
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.queue.delivery.under_lease import settle_in_transaction
from django_mqlite.queue.upkeep.sweeps import repair_groups
from django_mqlite.store import for_connection
from django_mqlite.store.base.rows import OrderingGroup
from django_mqlite.timing import now_ms
from django_mqlite.types import Abandonment
from tests.support.engines import execute
from tests.support.operations import claim_ids, enqueue_and_claim
from tests.support.sessions import Caller

pytestmark = [pytest.mark.postgresql_only("interleaves two transactions"), pytest.mark.rule("6.8")]


@pytest.fixture
def head(transactional_db):
    """A claimed message of the group "7". A wait of the test's own connection is an error."""
    Queue.objects.create_queue("jobs")
    execute(connection, "SET lock_timeout = '2s'")
    yield enqueue_and_claim("jobs", None, group_id="7")
    execute(connection, "RESET lock_timeout")


def follow():
    return enqueue("jobs", None, group_id="7").pk


@pytest.mark.parametrize("operation", ["complete", "retain", "reject"])
def test_handler_with_a_locked_row_does_not_deadlock_with_a_commit(head, operation):
    def add_item():
        with transaction.atomic():
            User.objects.create(username="ada").groups.add(order)
            return follow()

    Queue.objects.configure("jobs", retain_completed=60 if operation == "retain" else 0)
    order, request = Group.objects.create(name="7"), Caller()

    with transaction.atomic():
        Group.objects.select_for_update().get()
        request.start(add_item)
        request.wait_for_lock()  # its commit checks the foreign key
        transaction.on_commit(request.end)  # however slow it is
        head.reject("Broken") if operation == "reject" else head.complete()

    assert claim_ids("jobs") == [request.end()]


@pytest.fixture
def left_without_head(head) -> list[int]:
    """Complete the head beside a long transaction; return the ids that wait in the group."""
    importer = Caller()
    waiting = [follow(), importer.inside(follow)]
    try:
        with transaction.atomic():
            head.complete()
    finally:
        importer.commit()
    assert claim_ids("jobs") == []
    return waiting


def test_reaper_gives_a_head_to_the_group_of_a_long_transaction(left_without_head, caplog):
    repair_groups("default", OrderingGroup())

    assert claim_ids("jobs") == left_without_head[:1]
    assert "had no head" not in caplog.text


def test_new_message_does_not_overtake_in_a_group_without_a_head(left_without_head):
    follow()

    assert claim_ids("jobs") == left_without_head[:1]


def test_free_group_gets_its_head_in_the_same_transaction(head, monkeypatch):
    monkeypatch.delattr(ordering_groups, "_promote_first")
    follower = follow()

    with transaction.atomic():
        head.complete()

    assert claim_ids("jobs") == [follower]


def test_group_gets_its_head_when_a_short_transaction_ends(head, monkeypatch):
    monkeypatch.setattr(ordering_groups, "short_lock_waits", nullcontext)
    request, handler = Caller(), Caller()
    follower = request.inside(follow)
    try:
        handler.start(transaction.atomic(head.complete))
        handler.wait_for_lock()
    finally:
        request.commit()
    handler.end()

    assert claim_ids("jobs") == [follower]


@pytest.mark.parametrize("by_worker", [False, True])
def test_head_that_will_be_retried_waits_instead_of_passing_its_group(head, by_worker):
    @transaction.atomic
    def retry():
        if by_worker:
            settle_in_transaction(Settlement(head, Abandonment(delay_ms=0)), now=now_ms())
        else:
            head.abandon(delay=0)

    request, handler = Caller(), Caller()
    request.inside(follow)
    try:
        handler.start(retry)
        handler.wait_for_lock()
    finally:
        request.commit()
    handler.end()

    assert not for_connection(connection).groups.was_passed(OrderingGroup("jobs", head.line))
    assert claim_ids("jobs") == [head.pk]

"""The tasks of a group are stored together."""

from contextlib import nullcontext, suppress

import pytest
from asgiref.sync import async_to_sync
from celery import Task, chord, group, signals
from django.db import connection, transaction
from kombu.exceptions import EncodeError

from django_mqlite.celery.sending import groups
from django_mqlite.exceptions import GroupRequired
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from tests.support.engines import Running

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("28.11")]


def stored():
    return list(Message.objects.order_by("pk").values_list("subject", flat=True))


@pytest.fixture
def on_publish(request):
    def connect(receiver):
        signals.after_task_publish.connect(receiver, weak=False)
        request.addfinalizer(lambda: signals.after_task_publish.disconnect(receiver))

    return connect


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize("error", [EncodeError, GroupRequired])
def test_group_with_a_refused_task_stores_nothing(add, total, block, error):
    Queue.objects.create_queue("ordered", ordering_mode="group_fifo")
    bad = add.s(object(), 1) if error is EncodeError else add.s(1, 1).set(queue="ordered")

    with block(), pytest.raises(error):
        chord([add.s(1, 1), add.s(2, 2) | add.s(1), bad], total.s())()

    assert stored() == []


def test_group_keeps_each_queue_in_order_and_creates_missing_ones(add):
    result = group([add.s(n, 0).set(queue=f"new{n % 2}") for n in range(6)]).delay()

    odd = Message.objects.filter(queue="new1").order_by("pk")
    assert [message.correlation_id for message in odd] == [r.id for r in result.results[1::2]]
    drain("new0", "new1")
    assert result.get() == list(range(6))


def test_revoked_member_never_runs(add):
    calls = group([add.s(1, 1), add.s(2, 2).set(countdown=600)])
    calls.freeze()[1].revoke()

    result = calls.delay()
    drain(retries=False)

    assert [member.state for member in result] == ["SUCCESS", "REVOKED"]


@pytest.mark.parametrize("cause", ["rollback", "error", "both"])
def test_only_tasks_with_send_on_rollback_outlast_a_failure(add, total, cause):
    last = add.s(1 if cause == "rollback" else object(), 1)

    with (
        suppress(KeyError, EncodeError),
        (nullcontext if cause == "error" else transaction.atomic)(),
    ):
        group([add.s(1, 1), total.s([]).set(send_on_rollback=True), last]).delay()
        raise KeyError

    assert stored() == ["total"]


@pytest.mark.parametrize("limit", [("MAX_TASKS", 2), ("MAX_BYTES", 15_000)], ids=str)
def test_large_group_is_stored_in_parts(task, total, monkeypatch, on_publish, limit):
    monkeypatch.setattr(groups, *limit)
    first = task(lambda number, padding: number)
    seen = []
    on_publish(lambda **_: seen.append((len(stored()), connection.in_atomic_block)))

    result = chord([first.s(n, "x" * 8_000) for n in range(5)], total.s())()

    assert seen == [(count, False) for count in (0, 2, 2, 4, 4)]
    drain()
    assert result.result == 10


def test_tasks_of_a_generator_do_not_wait_for_its_next_one(add, on_publish):
    seen = []
    on_publish(lambda **_: seen.append(len(stored())))

    group(add.s(n, 0) for n in range(4)).delay()

    assert seen == [1, 2, 3, 4]


def test_call_of_a_receiver_is_not_part_of_the_group(add, total, on_publish):
    on_publish(lambda sender, **_: sender == "add" and total.delay([]))

    with pytest.raises(EncodeError):
        group([add.s(1, 1), add.s(object(), 2)]).delay()

    assert stored() == ["total"]


def test_chord_ends_if_each_member_is_sent_in_its_own_transaction(task, total):
    class Tracked(Task):
        def apply_async(self, *args, **options):
            with transaction.atomic():
                result = super().apply_async(*args, **options)
            assert Running(drain).end() is None
            return result

    member = task(lambda number: number, base=Tracked)

    result = chord([member.s(1), member.s(2)], total.s())()

    assert result.result == 3


def test_rollback_in_a_receiver_undoes_its_own_call(add, total, on_publish):
    @on_publish
    def audit(sender, **_):
        if sender == "add":
            with transaction.atomic():
                total.delay([])
                transaction.set_rollback(True)

    group([add.s(1, 1), add.s(2, 2)]).delay()

    assert stored() == ["add", "add"]


@pytest.mark.parametrize("rolls_back", [False, True])
def test_group_in_a_coroutine_joins_the_outer_transaction(add, rolls_back):
    async def send():
        group([add.s(1, 1), add.s(2, 2)]).delay()

    with transaction.atomic():
        async_to_sync(send)()
        transaction.set_rollback(rolls_back)

    assert stored() == ([] if rolls_back else ["add", "add"])

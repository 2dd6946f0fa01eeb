"""With `unique=True`, a default is the same argument whether it is passed or omitted."""

import json
from datetime import date
from functools import wraps
from hashlib import sha256
from itertools import permutations

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite import task
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Call, Draft, enqueue_tasks
from tests.support.engines import Running, execute
from tests.support.expanding import doubled
from tests.support.middleware import middleware
from tests.support.operations import activate, claim_ids
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("13.9"), pytest.mark.usefixtures("tasks_queue")]

DAY, UNSET, HUGE = date(2030, 1, 2), object(), doubled()


@task(unique=True)
def charge(order, amount=500, note=None, *, tags=("a",)): ...


@task(unique=True, takes_context=True)
@transaction.atomic
def charge_atomically(context, order, amount=500, note=None, *, tags=("a",)): ...


@task(unique=True)
def unusual(one=1, day=DAY, unset=UNSET, huge=HUGE, ratio=float("nan")): ...


@task(unique=True)
def variadic(first=1, second=2, /, *rest, **more): ...


@task(unique=True)
def wide(a=1, b=2, c=3, d=4, e=5, f=6): ...


def with_own_amount(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, **{"amount": 7, **kwargs}))


@task(unique=True)
@with_own_amount
def overridden(order, amount=500): ...


SAME = [
    Draft(17),
    Draft(17, 500),
    Draft(amount=500, order=17),
    Draft(17, note=None),
    Draft(17, tags=["a"]),
    Draft(17, 500, None, tags=("a",)),
]


def send(task, draft):
    return task.enqueue(*draft.args, **draft.kwargs).id


@pytest.mark.sample
@pytest.mark.parametrize("task", [charge, charge_atomically], ids=lambda task: task.name)
def test_each_way_to_write_a_call_finds_the_others(task):
    for first in SAME:
        waiting = send(task, first)

        assert {send(task, draft) for draft in SAME} == {waiting}
        assert task.enqueue(17, 501).id != waiting != task.enqueue(18).id
        Message.objects.all().delete()


@pytest.mark.sample
@pytest.mark.parametrize("window", [0, 60])
def test_bulk_enqueue_stores_one_of_the_equal_calls(window):
    Queue.objects.configure("default", dedup_window=window)
    waiting = charge.enqueue(18, 500)

    *same, other = charge.enqueue_many([*SAME[::-1], Draft(18)])
    mixed = enqueue_tasks([Call(charge, 19, 500), Call(charge, 19)])

    assert (len({result.id for result in same}), other.id) == (1, waiting.id)
    assert (mixed[0].id, Message.objects.count()) == (mixed[1].id, 3)


def test_debounced_call_replaces_an_equal_one():
    debounced = charge.using(debounce=5)

    assert debounced.enqueue(17, 500).id == debounced.enqueue(17).id


@pytest.mark.parametrize(("first", "second"), [((17,), (17, 500)), ((17, 500), (17,))])
def test_debounced_call_waits_for_an_equal_one_that_is_running(clock, first, second):
    claimed = []
    for args in (first, second):
        charge.using(debounce=5).enqueue(*args)
        clock.advance(5)
        activate()
        claimed.append(len(claim_ids("default")))

    assert claimed == [1, 0]


def test_key_has_the_arguments_as_passed():
    """Otherwise a waiting call would stand for another one after the default has changed."""
    charge.enqueue(17, amount=500)

    digest = sha256(json.dumps([[17, 500], {}]).encode()).hexdigest()
    assert Message.objects.get().unique_key == f"{charge.module_path}:{digest}"


@pytest.mark.parametrize(
    ("kwargs", "is_same"),
    [
        ({"one": 1}, True),
        ({"day": DAY}, True),
        ({"ratio": float("nan"), "day": DAY}, True),
        ({"one": 1.0}, False),
        ({"one": True}, False),
        ({"day": DAY.isoformat()}, False),
        ({"unset": None}, False),
    ],
    ids=str,
)
def test_argument_is_the_default_only_if_it_is_stored_alike(set_tasks, kwargs, is_same):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})

    assert (unusual.enqueue().id == unusual.enqueue(**kwargs).id) is is_same


def test_default_that_cannot_be_stored_equals_no_argument():
    assert unusual.enqueue().id == unusual.enqueue(1).id != unusual.enqueue(1, DAY.isoformat()).id


def test_positional_default_is_not_confused_with_other_arguments():
    different = [Draft(), Draft(2), Draft(1, 3), Draft(1, 2, 3), Draft(second=2), Draft(second=3)]
    different += [Draft(rest=[3]), Draft(3)]

    for drafts in (different, different[::-1]):
        Message.objects.all().delete()
        assert len({send(variadic, draft) for draft in drafts}) == len(drafts)
    assert variadic.enqueue(1, 2).id == variadic.enqueue(1).id == variadic.enqueue().id


def test_many_defaults_are_compared_if_none_one_or_all_are_passed():
    for first, second in permutations([Draft(), Draft(f=6), Draft(1, 2, 3, 4, 5, 6)], 2):
        Message.objects.all().delete()
        assert send(wide, first) == send(wide, second) == send(wide, Draft(1, c=3))
    Message.objects.all().delete()

    assert wide.enqueue(1, c=3).id == wide.enqueue(1, c=3).id


def test_default_below_a_wrapper_is_not_filled_in():
    assert overridden.enqueue(17).id != overridden.enqueue(17, amount=500).id


def test_equal_calls_of_two_tenants_are_both_stored(settings):
    tenant = {"tenant": "a"}
    path = middleware(on_enqueue=lambda message: dict(tenant), separates_unique_keys=True)
    settings.MQLITE = {"MIDDLEWARE": [path]}
    first = charge.enqueue(17)

    assert charge.enqueue(17, 500).id == first.id
    tenant["tenant"] = "b"
    assert charge.enqueue(17, 500).id != first.id


@pytest.mark.sample
@pytest.mark.rule("13.10")
def test_defaults_add_no_query_but_a_lock():
    def queries(*args):
        with CaptureQueriesContext(connection) as captured:
            wide.enqueue(*args)
        return len(captured)

    queries(7)

    assert queries(8) == queries(*"abcdef") + (connection.vendor == "postgresql")


@pytest.mark.postgresql_only("has two writers")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("in_bulk", [False, True])
def test_enqueue_waits_for_the_commit_of_an_equal_call(in_bulk):
    def repeat():
        return charge.enqueue_many([Draft(17, 500)] * 2) if in_bulk else charge.enqueue(17, 500)

    with transaction.atomic():
        charge.enqueue(17)
        sender = Running(repeat)
        waits = "SELECT 1 FROM pg_locks WHERE NOT granted"
        wait_until(lambda: execute(connection, waits) or Message.objects.count() > 1, "a wait")
        charge.enqueue(17, 500)  # the other sender must not hold this key yet

    assert sender.end() is None
    assert Message.objects.count() == 1

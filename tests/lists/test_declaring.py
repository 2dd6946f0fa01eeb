"""Declaring a bulk task: what is refused, what it may return, and how its queue comes to exist."""

import pickle
from contextlib import nullcontext, suppress
from functools import wraps

import pytest
from django.contrib.auth.models import Group
from django.core import checks
from django.db import connection, transaction
from django.tasks import default_task_backend
from django.tasks.exceptions import InvalidTask

from django_mqlite import CostRefused, bulk_task
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Call, enqueue_tasks, task_options
from django_mqlite.testing import drain
from django_mqlite.worker.claiming.startup import served_queues
from django_mqlite.workflows import batch
from tests.support.engines import execute
from tests.support.sessions import Caller

from . import project
from .support import enqueue, statuses

QUEUE = "tests.lists.project.index"


def use_backend(settings, path="django_mqlite.task_backend.MqliteBackend", **options):
    settings.TASKS = {"default": {"BACKEND": path, "QUEUES": ["default"], "OPTIONS": options}}


def takes_list(items): ...
def takes_nothing(): ...
def takes_two(items, other): ...
def takes_keyword(*, items): ...


def generator(items):
    yield items


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"size": 0}, InvalidTask, "size must be"),
        ({"size": 10_001}, InvalidTask, "size must be .* 10,?000"),
        ({"size": True}, InvalidTask, "size must be"),
        ({"size": None}, InvalidTask, "a list needs a size"),
        ({"wait": -1}, InvalidTask, "wait must be"),
        ({"wait": "soon"}, InvalidTask, "wait.*'soon'"),
        ({"wait": "25h"}, InvalidTask, "wait must be at most 24 hours, not '25h'"),
        ({"sise": 5}, TypeError, "@bulk_task has no option 'sise'.*'size'"),
        ({"run_after": 5}, TypeError, r"set it for one call with \.using"),
        ({"group_id": "all"}, InvalidTask, r"index\(\) cannot have a group_id"),
        ({"max_attempts": 1}, InvalidTask, "needs max_attempts of at least 2"),
        ({"takes_context": True}, InvalidTask, "cannot take a context"),
        ({"unique": "{items}"}, InvalidTask, "items"),
        ({"queue_name": "a b"}, InvalidTask, r"Invalid queue name 'a b'.*index\(\) another"),
        ({"name": "größe"}, InvalidTask, r"Invalid queue name.*größe\(\) another queue_name"),
    ],
    ids=lambda value: str(value) if isinstance(value, dict) else "",
)
def test_invalid_option_is_refused(define, options, error, text):
    with pytest.raises(error, match=text):
        define(**options)


@pytest.mark.parametrize(
    ("function", "error", "text"),
    [
        (takes_nothing, TypeError, r"takes_nothing\(\) must take the list as its only argument"),
        (takes_two, TypeError, "must take the list as its only argument"),
        (takes_keyword, TypeError, "must take the list as its only argument"),
        (generator, InvalidTask, "contains a yield"),
        (project.single, TypeError, "takes a function, not"),
    ],
)
def test_unfit_function_is_refused(function, error, text):
    with pytest.raises(error, match=text):
        bulk_task()(function)


def test_decorator_without_parentheses_is_refused():
    with pytest.raises(TypeError, match=r"write @bulk_task\(size=100\)"):
        bulk_task(takes_list)


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda t: t.using(group_id="a").enqueue(1), InvalidTask, "cannot have a group_id"),
        (lambda t: t.using(max_attempts=1).enqueue(1), InvalidTask, "at least 2"),
        (lambda t: t.using(queue_name="other").enqueue(1), InvalidTask, "runs only in its queue"),
        (lambda t: t.enqueue(), TypeError, "missing.*item"),
        (lambda t: t.enqueue(1, 2), TypeError, "argument"),
        (lambda t: t.enqueue(items=[1]), TypeError, "item"),
        (lambda t: batch([Call(t, 1)]), TypeError, r"cannot take the bulk task index\(\)"),
    ],
)
def test_unfit_call_is_refused(define, call, error, text):
    Queue.objects.create_queue("default")

    with pytest.raises(error, match=text):
        call(define())

    assert not Message.objects.exists()


def test_task_must_be_imported_by_a_task_module(define, monkeypatch):
    outside = bulk_task()(takes_list)
    monkeypatch.setitem(globals(), "takes_list", outside)
    with pytest.raises(InvalidTask, match="Workers would not find the bulk task"):
        outside.enqueue(1)

    monkeypatch.setattr(project, "imported", outside, raising=False)
    results = enqueue(outside, [1, 2])
    drain()

    assert statuses(results) == ["SUCCESSFUL"] * 2


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("returned", "text"),
    [(5, "a value of type int"), ({}, "type dict"), ("abc", "type str"), ([], "0 outcomes")],
)
def test_wrong_return_value_fails_without_a_retry(define, lists, count, returned, text):
    results = enqueue(define(lambda items: returned), range(count))

    drain()

    assert (len(lists), statuses(results)) == (1, ["FAILED"] * count)
    assert all(f"{text} for a list of {count}" in r.errors[0].traceback for r in results)


def test_value_that_cannot_be_stored_fails_only_its_call(define, lists):
    results = enqueue(define(lambda items: (1, object(), None)), range(3))

    drain()

    assert (len(lists), statuses(results)) == (1, ["SUCCESSFUL", "FAILED", "SUCCESSFUL"])


def logged(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return [f"logged {value}" for value in function(*args, **kwargs)]

    return wrapper


@bulk_task(size=2, queue_name="decorated")
@logged
@task_options(unique=True, max_attempts=3)
@transaction.atomic
def decorated(items, factor=10):
    return [item * factor + len(items) for item in items]


def test_decorators_below_get_the_whole_list(define, monkeypatch):
    monkeypatch.setattr(project, "decorated", decorated, raising=False)
    results = [decorated.enqueue(item) for item in (1, 2, 1, 3)]

    assert [message.max_delivery_count for message in drain()] == [3] * 3

    assert statuses(results) == ["SUCCESSFUL"] * 4
    assert [r.return_value for r in results] == [f"logged {n}" for n in (12, 22, 12, 31)]


def test_deleted_instance_fails_only_its_call(define, lists, settings):
    use_backend(settings, TYPED_ARGUMENTS=True)
    groups = [Group.objects.create(name=name) for name in "abc"]
    results = enqueue(define(), groups)
    groups.pop(1).delete()

    drain()

    assert (lists, statuses(results)) == ([groups], ["SUCCESSFUL", "FAILED", "SUCCESSFUL"])


@pytest.mark.parametrize(
    "stored", [b'{"args":[],"kwargs":{"id":5}}', b'{"args":[5,6],"kwargs":{}}']
)
def test_stored_call_with_other_arguments_fails_alone(define, lists, stored):
    results = enqueue(define(max_attempts=3), range(3))
    change = "UPDATE mqlite_messages SET body = %s WHERE message_id = %s"  # as before a conversion
    execute(connection, change, [stored, results[1].id])

    drain()

    assert (lists, statuses(results)) == ([[0, 2]], ["SUCCESSFUL", "FAILED", "SUCCESSFUL"])


FIRST_ENQUEUES = {
    "enqueue": lambda index: index.enqueue(1),
    "unique": lambda index: index.using(unique=True).enqueue(1),
    "debounce": lambda index: index.using(unique=True, debounce=1).enqueue(1),
    "enqueue_many": lambda index: enqueue(index, [1, 2]),
    "enqueue_tasks": lambda index: enqueue_tasks([Call(index, 1), Call(index, 2)]),
}


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize("way", FIRST_ENQUEUES)
def test_first_enqueue_creates_the_queue(transactional_db, define, settings, way, block):
    use_backend(settings)
    index = define()
    with suppress(KeyError), transaction.atomic():
        FIRST_ENQUEUES[way](index)
        raise KeyError
    assert not Queue.objects.filter(name=QUEUE).exists()

    with block():
        FIRST_ENQUEUES[way](index)

    assert set(Message.objects.values_list("queue", flat=True)) == {QUEUE}


def test_created_queue_has_its_declared_options(define, settings):
    settings.MQLITE |= {"QUEUES": {QUEUE: {"cost_rate": "5/min"}}}

    with pytest.raises(CostRefused):
        define(cost=6).enqueue(1)


@pytest.mark.postgresql_only("SQLite has one writer")
@pytest.mark.parametrize("end", ["commit", "roll_back"])
def test_two_transactions_can_create_the_queue(transactional_db, define, end):
    index, first, second = define(), Caller(), Caller()
    first.inside(lambda: index.enqueue(1))
    second.start(lambda: index.enqueue(2))
    second.wait_for_lock()

    getattr(first, end)()
    second.end()

    assert index.calls.count() == (2 if end == "commit" else 1)


def test_worker_creates_and_serves_the_queue(transactional_db, define):
    define()

    assert QUEUE in served_queues("default", {}, [], [])


def test_drain_accepts_the_queue_before_the_first_call(define):
    assert drain(define().queue_name) == []


def test_declared_schedule_needs_no_declared_queue(define, lists, clock, settings):
    use_backend(settings)
    settings.MQLITE |= {"SCHEDULES": {"tick": {"task": QUEUE, "args": [1], "every": "1m"}}}
    define()

    for _ in range(2):
        drain(schedules=True)
        clock.advance(60)

    assert lists[:1] == [[1]]
    assert [m.msg for m in checks.run_checks(databases=["default"]) if QUEUE in m.msg] == []


def test_call_passes_one_item(define, lists):
    index = define(lambda items: [1 / item if item else KeyError() for item in items])

    with pytest.raises(KeyError):
        index.call(0)

    assert (index.call(2), lists) == (0.5, [[0], [2]])


def test_task_and_result_can_be_pickled(define):
    index = define()
    copy, result = pickle.loads(pickle.dumps([index.using(priority=3), index.enqueue(1)]))

    assert (type(copy), copy.func, copy.priority) == (type(index), index.func, 3)
    assert (result.task.func, result.args) == (index.func, [1])


@pytest.mark.parametrize("is_overridden", [False, True])
@pytest.mark.parametrize("backend", ["immediate.ImmediateBackend", "dummy.DummyBackend"])
def test_backends_for_tests_accept_the_task(define, lists, settings, is_overridden, backend):
    index = define() if is_overridden else None
    use_backend(settings, f"django.tasks.backends.{backend}")

    result = (index or define()).enqueue(1)

    if "Dummy" in backend:
        assert (lists, default_task_backend.results) == ([], [result])
    else:
        assert (lists, result.status) == ([[1]], "SUCCESSFUL")

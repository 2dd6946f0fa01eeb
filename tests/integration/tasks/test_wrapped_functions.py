"""Tasks with other decorators below @task."""

# ruff: noqa: PLW0108 - the lambdas are the wrappers under test

import inspect
import json
import sys
from contextlib import asynccontextmanager
from functools import wraps
from hashlib import sha256

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import transaction
from django.tasks import task as task_of_django
from django.tasks.exceptions import InvalidTask
from django.utils import translation
from django.views.decorators.debug import sensitive_variables

from django_mqlite import periodic, task
from django_mqlite.admin.messages.masking import MASK, KeyMask
from django_mqlite.admin.tasks.form import RunForm
from django_mqlite.handlers.periodic import declared_schedules
from django_mqlite.models import Message
from django_mqlite.task_backend import Draft, catalog, task_options
from django_mqlite.workflows import workflow

from .calls import with_shared_keys

pytestmark = pytest.mark.usefixtures("tasks_queue")


def logged(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def adds_first(function):
    return wraps(function)(lambda *args, **kwargs: function("client", *args, **kwargs))


def adds_keyword(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, client="client", **kwargs))


def takes_first(function):
    return wraps(function)(lambda tenant, *args, **kwargs: function(*args, **kwargs))


def drops_first(function):
    return wraps(function)(lambda *args, **kwargs: function(*args[1:], **kwargs))


def takes_keyword(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        kwargs.pop("tenant")
        return function(*args, **kwargs)

    return wrapper


def declared(function):
    wrapper = logged(function)
    wrapper.__signature__ = inspect.signature(function)
    return wrapper


def stacked(function):
    return transaction.atomic(sensitive_variables()(function))


def djangos_task(**options):
    return lambda function: task_of_django(task_options(**options)(function))


CHECKED = [
    transaction.atomic,
    sensitive_variables("note"),
    translation.override("de"),
    stacked,
    declared,
]


@pytest.fixture
def define(monkeypatch):
    """Define the task `ship` in this module, from a function and the decorator below @task."""

    def define(decorator, function, using=task, **options):
        function.__name__ = function.__qualname__ = "ship"
        defined = using(**options)(decorator(function))
        monkeypatch.setitem(globals(), "ship", defined)
        return defined

    return define


def stored(column):
    return list(Message.objects.order_by("pk").values_list(column, flat=True))


@pytest.mark.parametrize("using", [task, djangos_task])
@pytest.mark.parametrize("decorator", [*CHECKED, logged])
@pytest.mark.parametrize("unique", [True, "order-{order_id}-{note}", "order-{0}"])
def test_unique_key_ignores_how_arguments_are_passed(define, decorator, unique, using):
    ship = define(decorator, lambda order_id, note="": None, using, unique=unique)

    assert ship.enqueue(order_id=7).id == ship.enqueue(7).id != ship.enqueue(8).id


@pytest.mark.parametrize("decorator", [stacked, logged])
@pytest.mark.parametrize("option", ["limit_key", "group_id"])
def test_other_keys_name_the_arguments_after_the_context(define, finish, decorator, option):
    options = {option: "order-{order_id}", "takes_context": True}
    ship = define(decorator, lambda context, order_id: context.attempt, **options)

    ship.enqueue_many([Draft(7), Draft(order_id=8)])

    assert stored(option) == ["order-7", "order-8"]
    assert finish(ship, 9).return_value == 1


def test_key_of_a_typed_argument_is_its_primary_key(define, set_tasks):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    group = Group.objects.create(name="staff")
    ship = define(stacked, lambda group: None, unique=True, limit_key="group-{group}")

    ship.enqueue(group)
    ship.enqueue(group=group)

    assert stored("limit_key") == [f"group-{group.pk}"]


@pytest.mark.parametrize("decorator", CHECKED)
def test_wrong_calls_and_patterns_are_refused(define, decorator):
    ship = define(decorator, lambda order_id: None)

    for call in (Draft(), Draft(7, 8), Draft(order=7)):
        with pytest.raises(TypeError, match="does not take these arguments"):
            ship.enqueue(*call.args, **call.kwargs)
    with pytest.raises(InvalidTask, match="not an argument"):
        ship.using(unique="{order}")

    assert stored("pk") == []


@pytest.mark.parametrize("outer", [lambda function: function, stacked, logged])
@pytest.mark.parametrize(
    ("decorator", "function", "call"),
    [
        (adds_first, lambda client, order_id: order_id, Draft(7)),
        (adds_keyword, lambda order_id, client: order_id, Draft(7)),
        (takes_first, lambda order_id: order_id, Draft("acme", 7)),
        (drops_first, lambda order_id: order_id, Draft("acme", 7)),
        (takes_keyword, lambda order_id: order_id, Draft(7, tenant="acme")),
    ],
)
def test_decorator_may_add_or_remove_parameters(define, finish, outer, decorator, function, call):
    ship = define(lambda f: outer(decorator(f)), function, unique=True, group_id="{order_id}")

    assert finish(ship, *call.args, **call.kwargs).return_value == 7
    assert stored("group_id") == ["7"]


def test_key_is_never_guessed_from_an_ambiguous_position(define):
    ship = define(adds_first, lambda client, order_id, note="": None, unique="order-{order_id}")

    with pytest.raises(InvalidTask, match="Pass them by name"):
        ship.enqueue(7, "urgent")
    ship.enqueue(order_id=7, note="urgent")

    assert stored("unique_key") == [f"{ship.module_path}: order-7"]


def test_argument_that_a_wrapper_may_remove_does_not_become_the_key(define):
    ship = define(drops_first, lambda order_id, note="": None, unique="order-{order_id}")

    with pytest.raises(InvalidTask, match="Pass them by name"):
        ship.enqueue("acme", 7)
    ship.enqueue("acme", order_id=7)

    assert stored("unique_key") == [f"{ship.module_path}: order-7"]


def test_different_calls_below_a_shifting_wrapper_are_both_stored(define):
    ship = define(drops_first, lambda order, charge=0, refund=0: None, unique=True)

    assert ship.enqueue("acme", 7, 50).id != ship.enqueue("acme", 7, refund=50).id


@pytest.mark.parametrize(
    ("decorator", "function"),
    [(adds_first, lambda client, order_id: None), (adds_keyword, lambda order_id, client: None)],
)
def test_same_call_below_an_adding_wrapper_is_stored_once(define, decorator, function):
    ship = define(decorator, function, unique=True)

    assert ship.enqueue(7).id == ship.enqueue(order_id=7).id != ship.enqueue(order_id=8).id


def test_pattern_may_name_the_parameters_of_the_wrapper(define):
    ship = define(transaction.atomic, lambda order_id, note: None, unique="{args[0]}-{kwds[note]}")

    ship.enqueue(7, note="a")

    assert stored("unique_key") == [f"{ship.module_path}: 7-a"]


def enqueue_as_0_5_0(ship, *args, **kwargs):
    """Enqueue a call with a hash of its arguments as they were passed."""
    digest = sha256(json.dumps([args, kwargs], sort_keys=True).encode()).hexdigest()
    with with_shared_keys():
        return ship.using(unique=f"{ship.module_path}:{digest}").enqueue(*args, **kwargs)


class Language:
    separates_unique_keys = True

    def on_enqueue(self, message):
        return {"language": translation.get_language()}


SPELLINGS = [Draft(7, "a"), Draft(7, note="a"), Draft(order_id=7, note="a")]


@pytest.mark.parametrize("middleware", [[], [f"{__name__}.Language"]])
@pytest.mark.parametrize("call", SPELLINGS)
def test_call_stored_by_0_5_0_keeps_its_key(define, settings, middleware, call):
    settings.MQLITE = {"MIDDLEWARE": middleware}
    settings.DEBUG = True  # logs the parameters of each query
    ship = define(stacked, lambda order_id, note: None, unique=True)
    first = enqueue_as_0_5_0(ship, *call.args, **call.kwargs)

    repeats = [ship.enqueue(*call.args, **call.kwargs), *ship.enqueue_many(SPELLINGS)]

    assert {result.id for result in repeats} == {first.id}
    with translation.override("de"):
        assert (ship.enqueue(7, "a").id != first.id) == bool(middleware)


def test_debounced_call_waits_for_one_stored_by_0_5_0(define, clock):
    ship = define(stacked, lambda order_id: None, unique=True, debounce=5)
    first = enqueue_as_0_5_0(ship, order_id=7)

    assert ship.enqueue(7).id == first.id
    clock.advance(5)
    ship.enqueue(order_id=7)

    assert stored("blocked") == [False, True]


def coroutine_function():
    async def function(value):
        return value

    return function


def test_async_task_below_atomic_is_refused(define):
    ship = define(transaction.atomic, coroutine_function())

    with pytest.raises(InvalidTask, match="is async, but its decorator is not"):
        ship.enqueue(7)


@pytest.mark.parametrize("function", [coroutine_function(), lambda value: (yield)])
def test_function_that_its_wrapper_does_not_run_fails_once(define, finish, function):
    result = finish(define(logged, function), 7)

    assert (result.status, result.attempts) == ("FAILED", 1)
    assert "`async def` wrapper" in result.errors[0].traceback


@asynccontextmanager
async def traced():
    yield


def synchronous(function):
    return wraps(function)(lambda *args: async_to_sync(function)(*args))


@pytest.mark.parametrize("decorator", [synchronous, traced(), sensitive_variables()])
def test_async_task_that_its_wrapper_runs_succeeds(define, finish, decorator):
    assert finish(define(decorator, coroutine_function(), unique="{value}"), 7).return_value == 7


class Shop:
    @task
    def ship(self, order_id): ...

    @staticmethod
    @task_of_django
    def close(): ...

    def open(self): ...


def test_method_is_refused_as_a_method():
    for mistake in (
        lambda: Shop().ship.enqueue(7),
        Shop.close.enqueue,
        lambda: task(Shop().open),
        lambda: task(Shop().open, unique=True),
    ):
        with pytest.raises(InvalidTask, match=r"Shop\.\w+\(\) is a method"):
            mistake()


def test_decorator_without_wraps_gets_advice(define):
    with pytest.raises(InvalidTask, match=r"functools\.wraps"):
        define(lambda function: lambda *args: function(*args), lambda: None)


def test_workflow_has_the_keys_and_checks_of_its_function(define, finish):
    ship = define(logged, lambda flow, order_id: order_id, workflow, unique="order-{order_id}")

    assert ship.enqueue(7).id == finish(ship, order_id=7).id
    with pytest.raises(TypeError, match="does not take these arguments"):
        ship.enqueue()
    with pytest.raises(InvalidTask, match="without async"):
        define(transaction.atomic, coroutine_function(), workflow)


@pytest.mark.parametrize(("decorator", "status"), [(synchronous, "SUCCESSFUL"), (logged, "FAILED")])
def test_async_workflow_succeeds_only_if_its_wrapper_runs_it(define, finish, decorator, status):
    async def function(flow): ...

    assert finish(define(decorator, function, workflow)).status == status


def test_periodic_finds_its_task_through_a_decorator(define, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})

    ship = define(lambda function: stacked(periodic(every="1h")(function)), lambda: None)

    assert [entry.schedule().task for entry in declared_schedules()] == [ship.module_path]


@pytest.mark.parametrize(
    ("decorator", "fields"),
    [
        (stacked, ["order_id"]),
        (takes_first, ["tenant", "order_id"]),
        (lambda f: wraps(f)(lambda *args: f(*args)), ["order_id"]),
        (lambda f: wraps(f)(lambda **kwargs: f(**kwargs)), ["order_id"]),
        (lambda f: wraps(f)(lambda number: f(number)), ["number"]),
    ],
)
def test_admin_form_makes_a_call_that_the_wrapper_takes(define, monkeypatch, decorator, fields):
    ship = define(decorator, lambda order_id: order_id)
    monkeypatch.setattr(catalog, "task_modules", lambda: [sys.modules[__name__]])
    (known,) = catalog.known_tasks()

    form = RunForm({f"argument-{name}": "7" for name in fields}, task=known)

    assert (list(form.fields), form.errors) == (fields, {})
    assert ship.call(*form.cleaned_data["args"], **form.cleaned_data["kwargs"]) == 7


def test_admin_masks_an_argument_that_a_decorator_moves(define):
    ship = define(adds_first, lambda client, user, password: None)

    mask = KeyMask(["password"], {"args": ["ada", "swordfish"]}, task=ship.module_path)

    assert mask.body() == {"args": ["ada", MASK]}


def test_key_can_name_the_variadic_parameters_of_a_wrapped_function(define):
    ship = define(logged, lambda *items, **extra: None, group_id="{items[0]}-{extra[via]}")

    ship.enqueue("book", via="air")

    assert stored("group_id") == ["book-air"]

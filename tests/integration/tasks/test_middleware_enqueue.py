"""The hook on_enqueue() of MQLITE['MIDDLEWARE'], and the check of the setting."""

from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context

import pytest
from asgiref.sync import async_to_sync
from django.core import checks, serializers
from django.core.exceptions import ImproperlyConfigured
from django.db import connection

from django_mqlite import Draft, aenqueue, apublish, enqueue, enqueue_many, publish
from django_mqlite.handlers.middleware import RESERVED_PROPERTIES
from django_mqlite.message import MAX_PROPERTIES
from django_mqlite.models import DeadLetter, Message, Schedule, Subscription
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.task_backend import Call, aenqueue_tasks, enqueue_tasks
from django_mqlite.task_backend import Draft as TaskDraft
from django_mqlite.transactions import TransactionConflict
from tests.support.middleware import middleware, path_to
from tests.support.operations import dead_letter

from . import calls

request_id = ContextVar("request_id", default="none")


@pytest.fixture
def use(settings, tasks_queue):
    """Configure a middleware for each function."""

    def use(*hooks, **others):
        settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=hook) for hook in hooks], **others}

    return use


def stored_properties():
    return [message.properties for message in Message.objects.order_by("pk")]


WAYS = {
    "enqueue": (1, lambda: enqueue("default", 1)),
    "enqueue_many": (2, lambda: enqueue_many("default", [1, Draft(2, priority=1)])),
    "publish": (1, lambda: publish("orders", 1)),
    "publish_many": (2, lambda: Message.objects.publish_many("orders", [1, 2])),
    "task": (1, calls.note.enqueue),
    "task.enqueue_many": (2, lambda: calls.note.enqueue_many([TaskDraft(1), TaskDraft(2)])),
    "enqueue_tasks": (2, lambda: enqueue_tasks([Call(calls.note), Call(calls.bare)])),
    "aenqueue": (1, lambda: async_to_sync(aenqueue)("default", 1)),
    "apublish": (1, lambda: async_to_sync(apublish)("orders", 1)),
    "task.aenqueue": (1, async_to_sync(calls.note.aenqueue)),
    "aenqueue_tasks": (1, lambda: async_to_sync(aenqueue_tasks)([Call(calls.note)])),
}


@pytest.mark.django_db(transaction=True)
@pytest.mark.sample
def test_hook_runs_once_per_message_and_outside_a_retried_transaction(use):
    Subscription.objects.subscribe("orders", "stock")
    in_transaction, conflicts = [], []

    def add_id(message):
        in_transaction.append(connection.in_atomic_block)
        return {"request_id": request_id.get()}

    def execute(run, sql, *arguments):
        if conflicts and ("INSERT INTO mqlite_messages" in sql or "mqlite_enqueue" in sql):
            raise conflicts.pop()
        return run(sql, *arguments)

    use(add_id)
    for name, (count, store) in WAYS.items():
        in_transaction.clear()
        conflicts.append(TransactionConflict("deadlock detected"))
        context = copy_context()
        context.run(request_id.set, name)

        with connection.execute_wrapper(execute):
            context.run(store)

        ids = [properties["request_id"] for properties in stored_properties()]
        assert (ids.count(name), in_transaction, conflicts) == (count, [False] * count, []), name


def test_hook_sees_queue_and_subject_and_may_add_nothing(use):
    use(lambda message: None, lambda message: {}, lambda m: m.subject and {m.queue: m.subject})

    enqueue("default", 1)
    calls.note.enqueue()

    task = {"backend": "default", "default": calls.note.module_path}
    assert stored_properties() == [None, task]


def test_properties_of_the_caller_and_of_earlier_middleware_are_kept(use):
    use(lambda message: dict.fromkeys("ab", "first"), lambda message: dict.fromkeys("abc", "last"))

    message = enqueue("default", 1, properties={"a": "caller"})

    assert [message.properties] == stored_properties()
    assert message.properties == {"a": "caller", "b": "first", "c": "last"}


def test_filter_of_a_subscription_sees_the_added_properties(use):
    use(lambda message: {"tenant": "acme"})
    for name in ("acme", "other"):
        Subscription.objects.subscribe("orders", name, filter=f"properties.tenant == '{name}'")

    assert [copy.queue for copy in publish("orders", 1)] == ["acme"]


@pytest.mark.parametrize("key", [{}, {"message_id": "a"}, {"unique_key": "a"}], ids=str)
def test_duplicate_is_recognized_although_its_properties_differ(use, make_queue, key):
    make_queue("once", dedup_window=0 if "unique_key" in key else 60)
    ids = iter("12")
    use(lambda message: {"request_id": next(ids)})

    first, second = (enqueue("once", 1, **key) for _ in range(2))

    assert (second.duplicate, second.pk) == (True, first.pk)
    assert stored_properties() == [{"request_id": "1"}]


def test_middleware_can_separate_unique_keys(settings, make_queue):
    make_queue("once")
    tenants = iter("abaaa")
    hooks = {"on_enqueue": lambda message: {"tenant": next(tenants)}}
    settings.MQLITE = {"MIDDLEWARE": [middleware(**hooks, separates_unique_keys=True)]}

    messages = [enqueue("once", 1, unique_key="report") for _ in range(3)]

    assert [message.duplicate for message in messages] == [False, False, True]
    assert messages[2].pk == messages[0].pk
    for tenant, is_duplicate in [("c", False), ("b", True)]:  # the caller's property counts
        message = enqueue("once", 1, unique_key="report", properties={"tenant": tenant})
        assert message.duplicate is is_duplicate


@pytest.mark.parametrize(
    ("returned", "error", "text"),
    [
        (["a"], TypeError, "must return a dict of properties or None"),
        ({"user": 7}, TypeError, "map str to str, not 'user' to 7"),
        ({"a": "\ud800"}, ValueError, "JSON cannot represent"),
        ({"origin": "code"}, ValueError, "reserved property 'origin'"),
        ({"a": "x" * (MAX_PROPERTIES - 10)}, ValueError, "at most 65,536 are allowed"),
    ],
    ids=["list", "number", "surrogate", "reserved", "too large with the task's own"],
)
def test_invalid_result_is_refused_with_the_name_of_the_middleware(use, returned, error, text):
    use(lambda message: returned)

    with pytest.raises(error, match=text) as raised:
        calls.note.enqueue()

    assert "Custom.on_enqueue()" in str(raised.value)
    assert not Message.objects.exists()


def test_error_for_one_message_stores_none(use):
    use(lambda message: {"bare": {}}[message.subject.rpartition(".")[2]])

    with pytest.raises(KeyError, match="note"):
        enqueue_tasks([Call(calls.bare), Call(calls.note)])

    assert not Message.objects.exists()


def test_every_property_of_a_task_is_reserved(tasks_queue, clock):
    calls.note.using(timeout=5, run_after=clock.now, backoff=1).enqueue()

    assert len(Message.objects.get().properties) >= 4
    assert Message.objects.get().properties.keys() <= RESERVED_PROPERTIES


def refuse(message):
    raise AssertionError("on_enqueue() was called")


def test_schedules_do_not_run_the_hook(use, clock):
    schedules = {
        "message": {"every": 60, "queue": "default", "data": 1},
        "task": {"every": 60, "task": calls.note.module_path},
    }
    use(refuse, SCHEDULES=schedules)
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    clock.advance(60)

    dispatcher.poll()
    Schedule.objects.run_now("message")

    assert Message.objects.count() == 3


def test_redrives_and_fixtures_keep_the_original_properties(use):
    use(lambda message: {"tenant": "acme"})
    plain, edited = dead_letter("default"), dead_letter("default")
    use(refuse)

    DeadLetter.objects.redrive([plain.pk])
    DeadLetter.objects.redrive_with(edited.pk, 2)
    fixture = serializers.serialize("json", Message.objects.all())
    Message.objects.filter(queue="default").delete()
    for loaded in serializers.deserialize("json", fixture):
        loaded.save()

    assert stored_properties() == [
        {"tenant": "acme"},
        {"tenant": "acme", "redriven_from": str(edited.pk)},
    ]


async def coroutine(message): ...


def generator(message):
    yield


@asynccontextmanager
async def async_manager(message):
    yield


class NeedsArgument:
    on_enqueue = refuse
    separates_unique_keys = False

    def __init__(self, get_response): ...


MISTAKES = {
    "shop.missing.Middleware": "cannot be imported: No module named 'shop",
    path_to(generator): "is not a class",
    "django.middleware.locale.LocaleMiddleware": "has neither on_enqueue() nor around_delivery()",
    middleware(on_enqueue=coroutine): "has an async on_enqueue()",
    middleware(around_delivery=async_manager): "has an async around_delivery()",
    middleware(around_delivery=generator): "decorate it with @contextlib.contextmanager",
    path_to(NeedsArgument): "cannot be instantiated without arguments",
}


def test_check_reports_the_locale_middleware_in_the_setting_of_django(settings, db):
    settings.MIDDLEWARE = ["django_mqlite.middleware.LocaleMiddleware"]

    (error,) = [error for error in checks.run_checks(tags=["mqlite"]) if error.id == "mqlite.E020"]

    assert error.hint == "Move it to MQLITE['MIDDLEWARE']."


def test_check_reports_each_middleware_that_cannot_be_loaded(settings, db):
    settings.MQLITE = {"MIDDLEWARE": ["django_mqlite.middleware.LocaleMiddleware", *MISTAKES]}

    errors = [error for error in checks.run_checks(tags=["mqlite"]) if error.id == "mqlite.E020"]

    for error, (path, text) in zip(errors, MISTAKES.items(), strict=True):
        assert error.msg.startswith(f"{path!r} in MQLITE['MIDDLEWARE']")
        assert text in error.msg


def test_enqueue_fails_if_a_middleware_cannot_be_loaded(settings, tasks_queue):
    settings.MQLITE = {"MIDDLEWARE": ["shop.missing.Middleware"]}

    with pytest.raises(ImproperlyConfigured, match="cannot be imported"):
        calls.note.enqueue()

    assert not Message.objects.exists()

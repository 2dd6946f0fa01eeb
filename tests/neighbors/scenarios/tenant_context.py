"""Two tenants, whose content types have each other's ids, run the same task at the same time."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from celery.result import AsyncResult
from django.conf import settings
from django.contrib.contenttypes.models import ContentType
from django.db import connection, connections
from django.test import override_settings
from django_tenants.utils import schema_context, tenant_context

from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.neighbors.customers.models import Customer
from tests.neighbors.notes import loops, tasks
from tests.neighbors.notes.models import Article, Note, Photo
from tests.support.waiting import PATIENCE, wait_until

TENANTS = ["acme", "globex"]
EAGER = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}


def create_tenants():
    for name, models in zip(TENANTS, [(Article, Photo), (Photo, Article)], strict=True):
        with tenant_context(Customer.objects.create(schema_name=name)):
            ContentType.objects.filter(app_label="notes").delete()
            for pk, model in enumerate(models, start=1_001):
                ContentType.objects.create(pk=pk, app_label="notes", model=model._meta.model_name)
                model.objects.create()


TYPES = [[1_001, "article"], [1_002, "article"]]
EXPECTED = [
    (tasks.types_in_thread, TYPES),
    (tasks.types_in_own_thread, TYPES),
    (tasks.types_in_coroutine, TYPES),
    (tasks.sees_fresh_tenant, [True, True]),
    (tasks.types_after_clearing, [True, True]),
    (tasks.schemas_in_coroutine, [["Customer", name] for name in TENANTS]),
    (tasks.schemas_in_async_to_sync, [["Customer", name] for name in TENANTS]),
    (tasks.schemas_in_asyncio_run, TENANTS),
    (tasks.schemas_after_switching, [["other", name] for name in TENANTS]),
    (tasks.schemas_beside_switching, [["other", name] for name in TENANTS]),
]


def for_both(function):
    """Call the function in a thread for each tenant, as a server would; return the results."""

    def request(schema):
        try:
            with schema_context(schema):
                return function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor() as threads:
        return list(threads.map(request, TENANTS))


def value_of(result):
    wait_until(lambda: result.refresh() or result.is_finished, f"{result.task.name} to finish")
    return result.errors[-1].exception_class_path if result.errors else result.return_value


def check(run):
    """Compare what `run` returns for each task and tenant with the expected values."""
    wrong = {}
    for task, expected in EXPECTED:
        if (actual := for_both(partial(run, task.using(max_attempts=1)))) != expected:
            wrong[task.name] = actual
    assert not wrong, wrong


def beside_worker():
    check(lambda task: value_of(task.enqueue()))
    assert value_of(tasks.loop_schema.enqueue()) == "public"
    assert for_both(enqueue_from_coroutine) == TENANTS
    check_receivers()
    check_lists()
    assert for_both(lambda: tasks.types_in_celery.delay().get(PATIENCE)) == TYPES
    for send in (in_async_task, async_to_sync(tasks.delay_beside_busy_thread), in_asgi_view):
        assert for_both(lambda send=send: AsyncResult(send()).get(PATIENCE)) == TENANTS, send
    assert for_both(selected_in_coroutine) == ["globex", "globex"]
    check_loops()


def check_lists():
    """The calls of three schemas alternate, and each list is full only with its last call."""
    results = []
    for schema in [*TENANTS, "public"] * 3:
        with schema_context(schema):
            results.append((schema, tasks.schema_of_list.enqueue(schema)))
    for schema, result in results:
        with schema_context(schema):
            assert value_of(result) == [schema, [schema] * 3]


def check_loops():
    """Both tenants have notes with the same keys, and each loop visits each of them once."""

    def create_notes():
        Note.objects.all().delete()
        Note.objects.bulk_create(Note(pk=n, content_type_id=1_001, object_id=0) for n in range(5))

    def visits():
        return list(Note.objects.values_list("object_id", flat=True))

    for task, *arguments in [
        (loops.in_thread, False),
        (loops.in_thread, True),
        [loops.in_coroutine],
    ]:
        for_both(create_notes)
        values = for_both(lambda task=task, given=arguments: value_of(task.enqueue(*given)))
        assert for_both(visits) == [[1] * 5] * 2, (task.name, arguments, values)
    for_both(create_notes)
    value = value_of(loops.in_each_tenant.enqueue(TENANTS))
    assert for_both(visits) == [[1] * 5] * 2, value
    for_both(lambda: Note.objects.all().delete())  # or later notes would get the same keys


def selected_in_coroutine():
    async def view():
        with schema_context("globex"):
            return tasks.celery_schema.delay().id

    id = async_to_sync(view)()
    with schema_context("globex"):
        return AsyncResult(id).get(PATIENCE)


def in_async_task():
    return value_of(tasks.delay_in_coroutine.enqueue())


def in_asgi_view():
    """As Django's ASGI handler does, give the request a thread, where its tenant is selected."""

    async def request(schema):
        async with ThreadSensitiveContext():
            await sync_to_async(lambda: connection.set_schema(schema))()
            return tasks.celery_schema.delay().id

    with ThreadPoolExecutor(1) as server:
        return server.submit(asyncio.run, request(connection.schema_name)).result()


def enqueue_from_coroutine():
    return value_of(tasks.loop_schema.get_result(value_of(tasks.enqueue_from_coroutine.enqueue())))


def check_receivers():
    Message.objects.all().delete()
    for_both(tasks.types_in_receiver.enqueue)
    echoes = tasks.echo.calls.order_by("properties__schema")
    wait_until(lambda: echoes.filter(state="completed").count() == 2, "the receivers' tasks")
    assert [tasks.echo.get_result(call.message_id).return_value for call in echoes] == TYPES


def without_worker():
    check(drained)
    assert for_both(after_playwright) == [True, True]
    with override_settings(TASKS=EAGER):
        check(lambda task: value_of(task.using(queue_name=connection.schema_name).enqueue()))
        asyncio.run(async_view())


def drained(task):
    result = task.using(queue_name=connection.schema_name).enqueue()
    drain(connection.schema_name)
    return value_of(result)


def after_playwright():
    drained(tasks.leave_loop_marked)
    return drained(tasks.keeps_connection)


async def async_view():
    """The task runs in the view's event loop, and leaves the view as it was."""
    assert connection.schema_name == "public"
    await sync_to_async(lambda: connection.set_schema("acme"))()

    result = await tasks.loop_schema.aenqueue()

    await result.arefresh()
    assert (result.return_value, connection.schema_name) == ("acme", "public")
    article = await Article.objects.aget()
    await sync_to_async(ContentType.objects.get_for_model)(Article)
    assert Note(target=article).content_type_id == 1_001

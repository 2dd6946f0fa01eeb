"""Each task runs for two tenants at once, and returns what it has seen."""

import asyncio
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from pathlib import Path
from threading import Barrier, Event, Lock

from asgiref.sync import async_to_sync, sync_to_async
from celery import shared_task
from django.contrib.contenttypes.models import ContentType
from django.core.cache import cache, caches
from django.core.files.storage import default_storage
from django.db import connection, connections
from django.dispatch import receiver
from django.tasks import signals, task
from django_tenants.log import TenantContextFilter
from django_tenants.utils import schema_context, tenant_context

from django_mqlite import bulk_task
from tests.support.waiting import PATIENCE

from .models import Article, Note, content_types

both, one_at_a_time = Barrier(2, timeout=PATIENCE), Lock()


def look_up_content_types():
    """Return the ids that Django finds for Article, and the models that it finds for them."""
    article = Article.objects.get()
    both.wait()  # selecting a tenant clears Django's cache
    with one_at_a_time:
        ids = {
            ContentType.objects.get_for_model(Article).pk,
            ContentType.objects.get_for_models(Article)[Article].pk,
            ContentType.objects.get_by_natural_key("notes", "article").pk,
            content_types.get_for_model(Article).pk,
            Note(target=article).content_type_id,
            article.notes.content_type.pk,
        }
        own = ContentType.objects.get(model="article").pk
        models = {
            ContentType.objects.get_for_id(own).model,
            str(Note(content_type_id=own, object_id=article.pk).target),
        }
    both.wait()
    return [*ids, *models]


@task
def types_in_thread():
    return look_up_content_types()


@bulk_task(size=3, wait="1h", queue_name="lists")
def schema_of_list(items):
    return [[connection.schema_name, items]] * len(items)


@shared_task
def types_in_celery():
    return look_up_content_types()


@task
def types_in_own_thread():
    def look_up(schema):
        with schema_context(schema):
            found = look_up_content_types()
        connections.close_all()
        return found

    with ThreadPoolExecutor() as threads:
        return threads.submit(look_up, connection.schema_name).result()


@task
async def types_in_coroutine():
    """Read the cache in the event loop, where a miss would raise SynchronousOnlyOperation."""
    article = await Article.objects.aget()
    await asyncio.to_thread(both.wait)
    await sync_to_async(ContentType.objects.get_for_model)(Article)
    await asyncio.to_thread(both.wait)
    # Without this task's context, as when another task starts.
    await asyncio.get_running_loop().run_in_executor(None, ContentType.objects.clear_cache)
    ids = {Note(target=article).content_type_id, (await article.notes.acreate()).content_type_id}
    return [*ids, ContentType.objects.get_for_id(min(ids)).model]


@task
def types_in_receiver():
    pass


@receiver(signals.task_finished)
def on_finished(task_result, **kwargs):
    if task_result.task.func is types_in_receiver.func:
        with task_result.restore_context():
            echo.enqueue(look_up_content_types())


@task
def echo(value):
    return value


@task
def types_after_clearing():
    """Return whether the task gets a content type that it has replaced."""
    ContentType.objects.get_for_model(Note).delete()
    ContentType.objects.clear_cache()
    return ContentType.objects.get_for_model(Note) == ContentType.objects.get(model="note")


async def schemas_in_loop():
    """Return the schemas that django-tenants uses in the event loop."""
    TenantContextFilter().filter(record := logging.makeLogRecord({}))
    return {
        connection.schema_name,
        connection.tenant.schema_name,
        record.schema_name,
        Path(default_storage.location).name,
        cache.get("schema"),
        await cache.aget("schema"),
        await caches["native"].aget("schema"),
    }


async def look_up_schemas():
    await sync_to_async(lambda: cache.set("schema", connection.schema_name))()
    seen = set().union(*await asyncio.gather(schemas_in_loop(), schemas_in_loop()))
    seen |= await schemas_in_loop()
    await asyncio.to_thread(both.wait)
    async with asyncio.TaskGroup() as group:
        child = group.create_task(schemas_in_loop())
    seen |= child.result() | await schemas_in_loop()
    await asyncio.to_thread(both.wait)
    return [type(connection.tenant).__name__, *seen]


@task
async def schemas_in_coroutine():
    seen = await look_up_schemas()
    connection.set_schema("left")  # the next delivery must not see this
    return seen


@task
def schemas_in_async_to_sync():
    return async_to_sync(look_up_schemas)()


@task
def schemas_in_asyncio_run():
    return asyncio.run(loop_schema.func())


@task
def schemas_after_switching():
    """Return the schemas of coroutines within and after a block for another tenant."""
    with schema_context("other"):
        within = async_to_sync(loop_schema.func)()
    return [within, async_to_sync(loop_schema.func)()]


@task
async def schemas_beside_switching():
    """Return a coroutine's schema while another switches, and that of the other afterwards."""
    loop, has_switched, has_read = asyncio.get_running_loop(), asyncio.Event(), Event()

    def switch():
        connection.set_schema("other")
        loop.call_soon_threadsafe(has_switched.set)
        has_read.wait(PATIENCE)

    async def switching():
        await sync_to_async(switch)()
        return connection.schema_name

    other = asyncio.create_task(switching())
    await has_switched.wait()
    beside = connection.schema_name
    has_read.set()
    return [await other, beside]


@task
async def loop_schema():
    return connection.schema_name


@task
async def enqueue_from_coroutine():
    return (await loop_schema.aenqueue()).id


@task
def leave_loop_marked():
    """Leave an event loop marked as running, as Playwright does."""
    loop = asyncio.new_event_loop()
    loop.close()
    asyncio._set_running_loop(loop)


@task
def keeps_connection():
    own = connections["default"]
    own.set_schema("other")
    return connections["default"] is own and own.connection is not None


@shared_task
def celery_schema():
    return connection.schema_name


async def delay_beside_busy_thread():
    """Send a Celery task while the thread for synchronous calls is busy for a moment."""
    is_sent = threading.Event()
    busy = asyncio.ensure_future(sync_to_async(is_sent.wait)(0.2))
    await asyncio.sleep(0)
    id = celery_schema.delay().id
    is_sent.set()
    await busy
    return id


@task
async def delay_in_coroutine():
    return await delay_beside_busy_thread()


@task
def sees_fresh_tenant():
    async def tenant_in_loop():
        return connection.tenant

    fresh = copy(connection.tenant)
    with tenant_context(fresh):
        return async_to_sync(tenant_in_loop)() is fresh

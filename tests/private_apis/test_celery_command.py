"""The private parts of asyncio, asgiref, Django and multiprocessing that the Celery app uses."""

import asyncio
import sys
import threading
from multiprocessing import forkserver
from traceback import walk_stack

from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext, async_to_sync
from django.core.handlers.asgi import ASGIHandler
from django.db import connection, connections


def test_fork_server_is_described_by_three_attributes():
    names = {"_forkserver_address", "_forkserver_alive_fd", "_forkserver_pid"}

    assert names <= vars(forkserver._forkserver).keys()


def test_coroutine_that_hides_its_loop_gets_the_connection_of_its_thread():
    async def find():
        loop = asyncio.get_running_loop()
        asyncio._set_running_loop(None)
        try:
            return connections["default"]
        finally:
            asyncio._set_running_loop(loop)

    assert asyncio.run(find()) is connections["default"]


def test_executor_of_async_to_sync_names_the_outer_thread():
    async def find():
        return AsyncToSync.executors.current._work_thread

    assert async_to_sync(find)() is threading.current_thread()


def test_asgi_request_has_a_thread_sensitive_context():
    contexts = []

    class Handler(ASGIHandler):
        async def handle(self, *_):
            contexts.append(SyncToAsync.thread_sensitive_context.get(None))

    asyncio.run(Handler()({"type": "http"}, None, None))

    assert list(map(type, contexts)) == [ThreadSensitiveContext]


def test_stack_of_another_thread_shows_async_to_sync():
    async def find(thread):
        return [frame.f_code for frame, _ in walk_stack(sys._current_frames()[thread])]

    assert AsyncToSync.__call__.__code__ in async_to_sync(find)(threading.get_ident())


def test_savepoint_ends_with_its_number(db):
    assert connection.savepoint().endswith(f"x{connection.savepoint_state}")

"""Deliveries reuse cache clients, but two threads never use one at the same time."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.cache import cache, caches
from django.core.cache.backends.dummy import DummyCache

from django_mqlite.worker.surroundings.context import Surroundings
from tests.support.waiting import PATIENCE


class Client(DummyCache):
    was_closed = False

    def get(self, barrier):
        """Return this client once the other thread is in a call too."""
        barrier.wait(PATIENCE)
        return self

    def close(self):
        self.was_closed = True


@pytest.fixture
def surroundings(settings):
    settings.CACHES = {"default": {"BACKEND": f"{__name__}.Client"}}
    return Surroundings()


def client():
    return caches["default"]


async def client_of_coroutine():
    return client()


def get(barrier):
    return cache.get(barrier)


async def in_default_executor(barrier):
    return await sync_to_async(get, thread_sensitive=False)(barrier)


async def in_own_executor(barrier):
    with ThreadPoolExecutor(1) as executor:
        return await sync_to_async(get, thread_sensitive=False, executor=executor)(barrier)


async def as_bound_method(barrier):
    return await sync_to_async(cache.get, thread_sensitive=False)(barrier)


async def in_another_loop(barrier):
    return await sync_to_async(asyncio.run, thread_sensitive=False)(as_bound_method(barrier))


async def deliver(surroundings, function):
    async def run():
        result = await function()
        surroundings.leave()
        return result

    return await asyncio.create_task(run(), context=surroundings.new_context())


KINDS = {
    "async task": lambda surroundings, function: asyncio.run(deliver(surroundings, function)),
    "async_to_sync": lambda surroundings, function: surroundings.call(async_to_sync(function)),
    "asyncio.run": lambda surroundings, function: surroundings.call(asyncio.run, function()),
}
kinds = pytest.mark.parametrize("run", KINDS.values(), ids=KINDS)


@kinds
@pytest.mark.parametrize(
    "call", [in_default_executor, in_own_executor, as_bound_method, in_another_loop]
)
def test_parallel_calls_have_their_own_clients(surroundings, run, call):
    async def task():
        await sync_to_async(client)()  # asgiref copies the thread's context back
        barrier = Barrier(2)
        return await asyncio.gather(call(barrier), call(barrier))

    first, second = run(surroundings, task)

    assert first is not second


@kinds
def test_next_coroutine_reuses_the_client(surroundings, run):
    assert run(surroundings, client_of_coroutine) is run(surroundings, client_of_coroutine)


@pytest.mark.parametrize("has_begun", [True, False])
def test_asyncio_task_that_outlives_its_delivery_shares_no_client(surroundings, has_begun):
    started, go_on = asyncio.Event(), asyncio.Event()

    async def linger():
        held = client() if has_begun else None
        started.set()
        await go_on.wait()
        return held or client()

    async def task():
        client()
        lingering = asyncio.create_task(linger())
        await started.wait()
        return lingering

    async def worker():
        lingering = await deliver(surroundings, task)
        of_next = await deliver(surroundings, client_of_coroutine)
        go_on.set()
        return of_next, await lingering

    first, second = asyncio.run(worker())

    assert first is not second


@pytest.mark.parametrize(
    ("has_failed", "stale_after", "is_closed"),
    [(False, 3600, False), (True, 3600, True), (False, 0, True)],
)
def test_client_reconnects_after_a_failure_or_a_pause(
    surroundings, monkeypatch, has_failed, stale_after, is_closed
):
    monkeypatch.setattr("django_mqlite.worker.surroundings.cache_clients.STALE_AFTER", stale_after)
    context = surroundings.new_context()
    first = context.run(client)
    context.run(surroundings.leave, has_failed=has_failed)

    assert surroundings.call(client) is first
    assert first.was_closed == is_closed


def test_code_outside_deliveries_keeps_its_client(surroundings):
    own = client()

    assert Surroundings().call(client) is not own
    assert client() is own

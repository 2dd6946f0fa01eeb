"""Attempts without a worker, and pools that run something else than attempts."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

from django_mqlite.worker.running.executor import Executor


def run_attempt(message, handlers=None, using="default"):
    """Run the message's handler in this thread, even if it is a coroutine; return the result."""
    return Executor(handlers=handlers or {}, using=using).plan_of(message).run(message)


def run_as_pool(message, handlers=None, **options):
    """Run a function in this thread, and a coroutine in an event loop; return the result."""
    executor = Executor(handlers=handlers or {}, using="default", **options)
    with closing(executor.contexts) as contexts:
        if (plan := executor.plan_of(message)).handler.is_async:
            return contexts.new_context().run(asyncio.run, plan.run_async(message))
        return plan.run(message)


def always(run, *, is_async=False):
    """Return the `plan_of` for a pool that calls `run` with each message."""
    plan = SimpleNamespace(
        run=run, run_async=run, handler=SimpleNamespace(is_async=is_async, keeps_log=False)
    )
    return lambda message: plan

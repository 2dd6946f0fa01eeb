"""Tasks of the worker processes that tests start."""

import asyncio
import multiprocessing
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.tasks import task

from django_mqlite.models import Message
from django_mqlite.task_backend import task_options

from . import waiting
from .waiting import wait_for
from .ways import start, start_in_coroutine


@task(takes_context=True)
def double(context, number, *, started=None, wait=None, kill_attempts=0):
    """Return twice the number; before, write `started`, wait for `wait`, or kill the process."""
    if started:
        Path(f"{started}.{context.attempt}").write_text(str(os.getpid()))
    if wait:
        wait_for(Path(wait))
    if context.attempt <= kill_attempts:
        os.kill(os.getpid(), signal.SIGKILL)
    return 2 * number


@task()
async def double_async(number):
    return 2 * number


@task(takes_context=True)
async def fail_until_the_last(context):
    if not context.is_last_attempt:
        raise ValueError
    return context.attempt


@task(takes_context=True)
def break_transaction_until_the_last(context):
    with transaction.atomic(using=Message.objects.database):
        transaction.set_rollback(True, using=Message.objects.database)
        if not context.is_last_attempt:
            raise ValueError
    return context.attempt


@task()
def fork(order):
    start(order)


@task()
async def fork_in_a_loop(order):
    await start_in_coroutine(order)


@task()
async def wait_until_cancelled(started, ended):
    await waiting.wait_until_cancelled({"started": started, "ended": ended})


ENDLESS = {
    "postgresql": "SELECT pg_sleep(3600)",
    "sqlite": "WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT max(n) FROM r",
}


def sleeper(started):
    """Return a command whose own child sleeps, and writes the pid of that child."""
    return ["sh", "-c", 'sleep 3600 & echo $! > "$0.new"; mv "$0.new" "$0"; wait', started]


def sleep_as_fork(started):
    Path(f"{started}.new").write_text(str(os.getpid()))
    Path(f"{started}.new").rename(started)
    threading.Event().wait()


def block(how, started):
    """Do not return by yourself; write `started` first."""
    if how == "query":
        with connection.cursor() as cursor:
            Path(started).touch()
            cursor.execute(ENDLESS[connection.vendor])
    elif how == "subprocess":
        subprocess.run(sleeper(started), check=True)
    elif how == "own environment":
        subprocess.run(sleeper(started), check=True, env={"PATH": os.defpath})
    elif how == "orphan":
        subprocess.run(["sh", "-c", '"$@" &', "sh", *sleeper(started)], check=True)
    elif how == "fork":
        fork = multiprocessing.get_context("fork").Process(target=sleep_as_fork, args=[started])
        fork.start()
        return fork.join()
    elif how == "detached":
        subprocess.Popen(sleeper(started), start_new_session=True)
    else:
        Path(started).touch()
    return threading.Event().wait()


@task()
@task_options(timeout=60, give_up_on=TimeoutError)
def hang(how, started):
    block(how, started)


@task()
@task_options(timeout=60, give_up_on=TimeoutError)
async def hang_async(how, started):
    if how == "own subprocess":
        await (await asyncio.create_subprocess_exec(*sleeper(started))).wait()
    elif how == "own task":
        steps = {"started": started, "ended": f"{started}.ended"}
        await asyncio.shield(asyncio.create_task(waiting.wait_until_cancelled(steps)))
    elif how.endswith(" in to_thread"):
        await asyncio.to_thread(block, how.split()[0], started)
    else:
        await sync_to_async(block)(how, started)


@task()
@task_options(timeout=60, give_up_on=TimeoutError, atomic=True)
def hang_atomically(how, started):
    Message.objects.enqueue("nobody", None)
    block(how, started)


@task()
def leave_an_orphan(started):
    """Start a process that ends after its parent; return the exit code of that parent.

    The thread that has started the parent ends, so the main thread adopts both processes. The code
    is read only after the worker has waited for the orphan.
    """
    command = ["sh", "-c", '(sleep 0.3; touch "$0") & exit 3', started]
    with ThreadPoolExecutor() as thread:
        parent = thread.submit(subprocess.Popen, command).result()
    wait_for(Path(started))
    waiting.wait_for_condition(
        lambda: all(c.pid == parent.pid for c in psutil.Process().children())
    )
    return parent.wait()


@task(takes_context=True)
def kill_beside(context, started):
    """Kill the process; in the first two attempts, wait until stand_beside() has started."""
    if context.attempt <= 2:
        wait_for(Path(f"{started}.{context.attempt}"))
    os.kill(os.getpid(), signal.SIGKILL)


@task(takes_context=True)
def stand_beside(context, started):
    """Wait for the end of the process, unless no other delivery is running after two attempts."""
    Path(f"{started}.{context.attempt}").touch()
    if context.attempt <= 2 or Message.objects.filter(state="locked").count() > 1:
        threading.Event().wait()


async def poll_for(is_there):
    while not is_there():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


@task()
async def linger(how, path):
    if how == "await":
        await poll_for(Path(path).exists)
    elif how == "sync_to_async":
        await sync_to_async(wait_for)(Path(path))
    else:
        wait_for(Path(path))


@task
def stop_at_a_breakpoint(number):
    breakpoint()  # noqa: T100
    return number

"""Tasks of each kind, whose subprocesses run until they get a signal or the test lets them end."""

import asyncio
import os
import subprocess
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context

from django_mqlite import Reject, task
from django_mqlite.worker.stop_signals import MAX_PROCESSES
from django_mqlite.workflows import StepFailed, workflow
from tests.celery.workers import project as celery
from tests.celery.workers.project import file, note
from tests.support.worker_app.waiting import wait_for


def program(first=":", last=":"):
    wait = f"until [ -e '{file('go-on')}' ]; do sleep 0.1; done"
    return ["sh", "-c", f"{first}; : > '{file('pid-')}'$$; {wait}; {last}"]


def checked():
    subprocess.run(program(), check=True)


def like_a_shell():
    subprocess.run(program("trap 'exit 143' TERM; trap 'exit 130' INT"), check=True)


def like_ffmpeg():
    subprocess.run([*program("trap 'exit 255' TERM INT"), "ffmpeg"], check=True)


def own_error():
    if subprocess.call(program()):
        for _ in range(MAX_PROCESSES + 1):  # a cleanup
            subprocess.run(["true"], check=True)
        raise Reject("Unreadable")


def closed_pipe():
    process = subprocess.Popen(program(last="echo 1"), stdout=subprocess.PIPE)
    try:
        int(process.stdout.read())
    finally:
        process.terminate()


def in_a_thread():
    with ThreadPoolExecutor(1) as executor:
        executor.submit(checked).result()


def in_a_process_pool():
    with ProcessPoolExecutor(1, get_context("fork")) as executor:
        executor.submit(wait).result()


def wait():
    file(f"pid-{os.getpid()}").touch()
    wait_for(file("go-on"))


def tolerant():
    subprocess.call(program())


def failing():
    subprocess.run(program(last="exit 1"), check=True)


def failing_with_a_helper():
    with subprocess.Popen(["sleep", "600"]) as helper:
        try:
            failing()
        finally:
            helper.kill()


def like_ssh():
    subprocess.run(program(last="exit 255"), check=True)


def terminating(end=subprocess.Popen.terminate):
    tolerant()
    end(process := subprocess.Popen(["sleep", "600"]))
    raise subprocess.CalledProcessError(process.wait(), process.args)


def killing():
    terminating(subprocess.Popen.kill)


def failing_long_after_a_signal():
    subprocess.call("kill $$", shell=True)
    failing()


def run(name):
    globals()[name]()
    note("done")


@task(max_attempts=1)
def plain(name):
    run(name)


@task(max_attempts=1, atomic=True, timeout=600)
def atomic(name):
    run(name)


@task(max_attempts=1)
async def coroutine():
    process = await asyncio.create_subprocess_exec(*program())
    if await process.wait():
        raise RuntimeError("not converted")
    note("done")


@workflow(max_attempts=1)
def step(flow, name):
    try:
        flow.step("convert", run, name)
    except StepFailed:
        flow.step("undo", note, "undone")


@celery.task(acks_late=True)
def repeatable(name):
    run(name)


@celery.task
def unrepeatable(name):
    run(name)

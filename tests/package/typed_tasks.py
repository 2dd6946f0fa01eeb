"""Tasks of a user, which mypy and pyright check (test_types.py). The module is never imported.

The checkers must report the lines that are marked as wrong, and no others.
They can find a misspelled attribute only if they know Django's classes.
"""

from typing import Any, assert_type

from django_mqlite import bulk_task, periodic, task
from django_mqlite.task_backend import (
    Call,
    Draft,
    MqliteTask,
    MqliteTaskContext,
    MqliteTaskResult,
    enqueue_tasks,
)
from django_mqlite.workflows import Flow, batch, workflow


@task
def add(a: int, b: int = 0) -> int:
    return a + b


@task
async def ping(host: str) -> float:
    return len(host)


@task(queue_name="mail", max_attempts=3, retry_on=OSError, backoff=lambda attempt: 2 * attempt)
async def post(payload: dict[str, Any]) -> dict[str, Any]:
    return payload


@task(cost=lambda number: number / 4)
def anything(number: int) -> Any:
    return number


@periodic(every="5m")
@task(takes_context=True, timeout="1m", former_names=["load"])
def import_rows(context: MqliteTaskContext, *, path: str = "") -> list[str]:
    context.set_progress(0.5, path)
    assert_type(context.attempt, int)
    context.set_progress("half")  # wrong
    for row in context.iterate([1, 2]):
        assert_type(row, int)
    for rows in context.iterate([1, 2], size=500):
        assert_type(rows, list[int])
    context.iterate([1, 2], atomic=True).each(str.upper)  # wrong
    return [path]


@task(takes_context=True)
async def poll(context: Any, url: str) -> bytes:
    return url.encode()


def charge(order: int) -> float:
    return order


@workflow(max_attempts=3, retry_on=(OSError, KeyError))
def fulfill(flow: Flow, order: int) -> str:
    assert_type(flow.step("charge", charge, order), float)
    assert_type(flow.call("add", Call(add, order)), int)
    assert_type(flow.call("ping", Call(ping, "a")), float)
    total, rows = flow.gather("both", [Call(add, 1), Call(import_rows)])
    flow.step("charge", charge, "17")  # wrong
    flow.call("add", Call(add, "17"))  # wrong
    return str(rows[total + 1])


async def use(any_task: MqliteTask, any_result: MqliteTaskResult, any_call: Call) -> None:
    result = add.using(priority=5, run_after="1h", max_attempts=2).enqueue(1, b=2)
    assert_type(result.wait(timeout=5).return_value, int)
    assert_type(result.id, str)
    assert_type(result.discard(), bool)
    if result.progress:
        assert_type(result.progress["fraction"], float | None)
    assert_type(add.get_result(result.id), MqliteTaskResult[int])
    assert_type(result.cancel(), bool)
    assert_type(add.call(1), int)
    assert_type(import_rows.using(timeout=False).call(None, path="a"), list[str])
    assert_type(await poll.acall(None, "a"), bytes)
    assert_type(add.enqueue_many([Draft(1)])[0].return_value, int)
    assert_type((await (await ping.aenqueue("a")).await_finished()).return_value, float)
    assert_type(post.enqueue({}).return_value, dict[str, Any])
    assert_type(import_rows.enqueue(path="a").return_value, list[str])
    assert_type(poll.enqueue("a").return_value, bytes)
    assert_type(fulfill.enqueue(order=1).wait().return_value, str)
    calls = [Call(add, 1), Call(ping.using(priority=1), host="a"), Call(fulfill, 2)]
    enqueue_tasks(calls)[0].wait()
    assert_type(batch(calls, then=Call(add, 1)).return_value, int)
    print(batch(calls).batch.total)
    await use(add, result, Call(add, 1))


@bulk_task(size=10, wait="2s", max_attempts=3)
def index(ids: list[int]) -> None: ...


@bulk_task()
def lengths(texts: list[str]) -> list[int | Exception]:
    return [len(text) or ValueError() for text in texts]


@bulk_task()
async def fetch(urls: list[str]) -> list[float]:
    return [0.5 for _ in urls]


@bulk_task()
async def notify(ids: list[int]) -> None: ...


def use_bulk_tasks() -> None:
    assert_type(index.enqueue(7), MqliteTaskResult[None])
    assert_type(lengths.using(priority=1).enqueue("a"), MqliteTaskResult[int])
    assert_type(fetch.enqueue("a"), MqliteTaskResult[float])
    assert_type(notify.enqueue(7), MqliteTaskResult[None])
    index.enqueue([7])  # wrong
    fetch.enqueue(7)  # wrong
    Call(lengths, 7)  # wrong
    bulk_task(sise=3)  # wrong
    bulk_task()(use_bulk_tasks)  # wrong


def misuse() -> None:
    add.enqueue("1")  # wrong
    add.enqueue()  # wrong
    poll.call("a")  # wrong
    add.using(priority=1).enqueue(1, c=2)  # wrong
    add.using(pirority=1)  # wrong
    add.using(max_attempts=[3])  # wrong
    add.using(cost=2.5).using(cost=len)  # wrong
    add.enqueue(1).wait().return_value.upper()  # wrong
    ping.enqueue(7)  # wrong
    post.enqueue(7)  # wrong
    anything.enqueue("7")  # wrong
    import_rows.enqueue("a")  # wrong
    poll.enqueue(None, "a")  # wrong
    fulfill.enqueue("17")  # wrong
    Call(add, "1")  # wrong
    Call(fulfill)  # wrong
    Call(charge, 1)  # wrong
    task(max_atempts=3)  # wrong
    task(atomic="yes")  # wrong
    workflow(pirority=5)  # wrong
    task(former_names="old")  # wrong
    print(batch([]).batch.totl)  # wrong
    add.enqeue(1)  # misspelled
    print(add.enqueue(1).retrun_value)  # misspelled
    print(add.enqueue(1).errors[0].tracebak)  # misspelled

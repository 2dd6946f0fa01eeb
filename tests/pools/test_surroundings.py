"""A task sees what a management command sees, and nothing that an earlier task has left."""

import json

import pytest

from tests.celery.workers.project import notes
from tests.support.waiting import wait_until

from . import project
from .conftest import ARGUMENTS, pools

IN_THREADS = {"main thread", "thread-local value of the startup"}

DIFFERENCES = {
    **dict.fromkeys(ARGUMENTS, IN_THREADS),
    "processes": set(),
    "celery prefork": {"thread of the startup"},
}
"""The differences that docs/reference/workers.md names."""


@pytest.mark.rule("10.12")
@pools(*ARGUMENTS)
@pytest.mark.new_interpreter
def test_task_has_the_surroundings_of_a_command(pool, database):
    # A thread would keep runworker from forking its children.
    compare_with_command(pool, database, "" if pool.name in ("children", "processes") else "thread")


@pools("processes", rarely=["children"])
@pytest.mark.new_interpreter
def test_task_in_a_spawned_child_has_the_surroundings_of_a_command(pool, database):
    compare_with_command(pool, database, "thread")


def compare_with_command(pool, database, startup):
    code = "from tests.pools.project import probe; probe()"
    assert database.run("shell", "-c", code, MQLITE_TEST_PROBES=startup).ended_well()
    worker = pool.start(MQLITE_TEST_PROBES=startup)

    for number in range(2, 10):
        pool.call(project.probe, number)
    database.wait_empty()

    command, *tasks = map(json.loads, notes())
    differences = [dict(task["seen"].items() - command["seen"].items()) for task in tasks]
    assert [set(names) for names in differences] == [DIFFERENCES[pool.name]] * 8, differences
    assert len({task["cache"] for task in tasks}) == 2
    assert len({number for task in tasks for number in task["random"]}) == 16
    assert worker.output.count("printed by a task") == 8


@pools("children", rarely=["async", "processes"])
def test_task_group_follows_the_retry_policy(pool, database):
    worker = pool.start()

    project.fail_in_a_group.enqueue()
    database.wait_empty()

    (letter,) = database.dead_letters()
    assert (letter.dead_letter_reason, letter.delivery_count) == ("NoStock", 2)
    assert letter.errors[0]["message"].startswith("ConnectionError: refused [")
    assert "after attempt 1: ExceptionGroup: ConnectionError: refused" in worker.output


@pools("async")
def test_each_thread_of_to_thread_has_one_cache_client(pool, database):
    for _ in range(20):
        project.use_cache_in_a_thread.enqueue()

    pool.start()
    database.wait_empty()

    threads, clients = map(set, zip(*map(str.split, notes()), strict=True))
    assert len(threads) == len(clients) == len(set(notes())) < 20


@pools("threads", rarely=["async", "processes"])
def test_only_the_report_of_a_failure_has_its_sentry_user(pool):
    pool.start(MQLITE_TEST_PROBES="")

    pool.call(project.reject, "customer")
    pool.call(project.note, "customer")
    wait_until(lambda: len(notes()) == 3, "both receivers")

    assert sorted(notes()) == ["None", "customer", "{'id': 'customer'}"]

"""The methods that change a selection find its messages by an index, and read no kept result.

The results belong to the task and to the queue of the selected calls.
"""

import json
from contextlib import contextmanager
from functools import partial

import pytest
from django.db import connection, transaction
from django.tasks import task

from django_mqlite import timing
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.operations import changes
from django_mqlite.operations.bulk import select
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.operations.reschedule import rescheduling
from tests.support.engines import execute
from tests.support.old_site import OldSite, charge
from tests.support.operations import overwrite
from tests.support.reads import cost_of, forget_statistics

pytestmark = [pytest.mark.not_on_libsql("counts SQLite's steps"), pytest.mark.rule("11.8")]

RESULTS = 12_000
MAX_COST = 1_000
"""A third of what it costs to read the index entries of one queue's results."""

STATES = ("active", "scheduled", "deferred", "dead_lettered")

ERRORS = [{"class": "builtins.KeyError"}]

OWN_VALUES = """
    UPDATE mqlite_messages SET correlation_id = 'old-' || id, group_id = 'old-' || (id / 10),
                               errors = %s
"""


@task()
def refund(order: int) -> None:
    """Have no results."""


def selections(ids):
    """Return query sets by name. Each has some of these messages, and no result."""
    messages = Message.objects
    return {
        "group": messages.filter(group_id="endpoint-7"),
        "group and queue": messages.filter(group_id="endpoint-7", queue="default"),
        "correlation id": messages.filter(correlation_id="order-17"),
        "correlation id and task": charge.calls.filter(correlation_id="order-17"),
        "ids": messages.filter(pk__in=ids),
        "ids and queue": messages.filter(pk__in=ids, queue="default"),
        "ids and task": charge.calls.filter(pk__in=ids),
        "queue without results": messages.filter(queue="quiet"),
        "task without results": refund.calls,
        "arguments of a task without results": refund.calls.with_arguments(order=42),
        "label": messages.with_label("news"),
        "dead letters": DeadLetter.objects.all(),
        "states": messages.filter(state__in=STATES),
        "all but results": messages.exclude(state="completed"),
        **{state: messages.filter(state=state) for state in ("ready", "retrying", "waiting")},
        "state and queue": messages.filter(state="failed", queue="default"),
        "state and task": charge.calls.filter(state="failed"),
        "state and time": messages.filter(state="failed", finished_at__gte=timing.moment(1)),
        "slice of a state": messages.filter(state="failed").order_by("finished_at")[:2],
    }


def selections_with_results():
    """Return query sets that have results, too, which only delete() has to read."""
    messages = Message.objects
    return {
        "all": messages.all(),
        "queue": messages.filter(queue="default"),
        "task": charge.calls,
        "task and queue": charge.calls.filter(queue="default"),
        "task and arguments": charge.calls.with_arguments(order=42),
        "error class": messages.filter(error_class="KeyError"),
        "error class and queue": messages.filter(error_class="KeyError", queue="default"),
        "limit key": messages.filter(limit_key="acme"),
    }


METHODS = {
    "retry": lambda messages: messages.retry(),
    "discard": lambda messages: messages.discard(),
    "activate": lambda messages: messages.activate(),
    "postpone": lambda messages: messages.reschedule(run_after=60),
}


def changes_by_name(ids):
    """Return a function for each change of each selection."""
    own, mixed = selections(ids), selections_with_results()
    limited = {
        "retry": retrying("default"),
        "purge": changes.PURGE,
        "empty": changes.EMPTY,
        "discard": changes.DISCARD,
        "activate": changes.ACTIVATE,
        "postpone": rescheduling("default", run_after=60),
    }
    return {
        **{
            f"{method} {name}": partial(change, messages)
            for name, messages in (own | mixed).items()
            for method, change in METHODS.items()
        },
        **{f"delete {name}": messages.delete for name, messages in own.items()},
        **{
            f"move {name}": partial((own | mixed)[name].reschedule, queue="other")
            for name in ("group", "queue", "task")
        },
        **{
            f"{method} {name} with a limit": partial(with_limit, mixed[name], operation)
            for name in ("all", "queue", "task", "error class and queue")
            for method, operation in limited.items()
        },
    }


def with_limit(messages, operation):
    """Change two messages, as HTTP and the commands do."""
    return select(messages, operation, 2).apply()


def add_calls():
    """Add calls of both tasks in each state, and one in a group; return their ids."""
    ids = []
    for called, queue in ((charge, "default"), (refund, "quiet")):
        for state, group in (*((state, None) for state in STATES), ("active", "endpoint-7")):
            result = called.using(group_id=group, correlation_id="order-17").enqueue(42)
            call = Message.objects.filter(message_id=result.id)
            ids.append(call.get().pk)
            overwrite(call, queue=queue, state=state, errors=ERRORS)
            if state == "dead_lettered":
                overwrite(call, finished_at=timing.moment(timing.now_ms()), dead_letter_reason="R")
    return ids


@contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@pytest.fixture
def site(transactional_db, new_tables, clock, settings, caplog):
    settings.TASKS = {"default": {**settings.TASKS["default"], "QUEUES": []}}
    caplog.set_level("CRITICAL", logger="django_mqlite")  # every dead letter is logged
    Queue.objects.create_queue("other")
    yield OldSite()
    forget_statistics()


@pytest.mark.parametrize("results", [RESULTS, pytest.param(10**6, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize(
    "statistics",
    [
        pytest.param("none", marks=pytest.mark.sqlite_only("it never analyzes")),
        pytest.param("old", marks=pytest.mark.postgresql_only("autovacuum")),
        pytest.param("current", marks=pytest.mark.exhaustive),
    ],
)
def test_change_of_a_selection_reads_no_results(site, statistics, results):
    site.grow_to(results)
    execute(connection, OWN_VALUES, [json.dumps(ERRORS)])
    if statistics == "old":
        execute(connection, "ANALYZE")
    ids = add_calls()
    if statistics == "current":
        execute(connection, "ANALYZE")

    costs = {}
    for name, change in changes_by_name(ids).items():
        with rolled_back():
            costs[name] = cost_of(change)

    expensive = {name: cost for name, cost in costs.items() if cost > MAX_COST}
    assert expensive == {}, str(expensive)


def test_alternative_to_a_state_still_deletes_results(site):
    site.grow_to(3)
    messages = Message.objects
    either = messages.filter(queue="mail") | messages.filter(queue="default")

    assert (either | messages.exclude(state="completed")).delete()[0] == 3

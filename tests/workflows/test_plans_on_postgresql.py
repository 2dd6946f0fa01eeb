"""No statement or trigger of the app scans, whatever the statistics and the cached plans."""

from contextlib import suppress
from functools import partial

import pytest
from django.db import connection, transaction
from django.tasks import task

from django_mqlite import Reject
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.lookup import message_of_task
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import claim
from django_mqlite.workflows import Call, Cancelled, batch, cancel, send, workflow
from django_mqlite.workflows.store import BATCH, steps_of
from django_mqlite.workflows.store.postgresql import PostgreSQLSteps
from django_mqlite.workflows.sweep import sweep, sweep_promptly
from tests.store.postgresql.test_plans import FORGET_STATISTICS, LATER, without_triggers
from tests.support.engines import execute
from tests.support.reads import reads
from tests.support.statements import statements_of

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
]

TABLES = "mqlite_messages, mqlite_steps"
STATEMENTS = {" ".join(s.sql.split()): name for name, s in statements_of(PostgreSQLSteps).items()}
OF_ALL_CHILDREN = {"LOAD", "CHILDREN", "COUNTS"}
FIRST_ID = 1_000_000

# As many runs as the large one has children. Each of them waits for a child.
OTHER_RUNS = f"""
    INSERT INTO mqlite_messages (id, queue, state, visible_at, enqueued_at, body)
    OVERRIDING SYSTEM VALUE
    SELECT {FIRST_ID} + n, 'default', 'deferred', {LATER}, 1, repeat('x', 200)::bytea
      FROM generate_series(1, {{size}}) AS n;
    INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at)
    SELECT {FIRST_ID} + n, '{BATCH}', position, kind, 'open', nullif(position, 0) * -n, 1
      FROM generate_series(1, {{size}}) AS n,
           (VALUES (0, 'gather'), (1, 'child')) AS kinds (position, kind)
"""

# They follow the real children, so a walk backwards through the primary key passes all of them.
MORE_CHILDREN = f"""
    INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at, value)
    SELECT {{run}}, '{BATCH}', {FIRST_ID} + n, 'child', '{{state}}', {FIRST_ID} * 2 + n, 1, 'null'
      FROM generate_series(1, {{size}}) AS n
"""


@task(takes_context=True)
def member(context, siblings=0):
    context.batch.add([Call(member)] * siblings)


@task
def broken():
    raise Reject("Broken")


@workflow
def everything(flow):
    flow.step("step", int)
    with suppress(Cancelled):
        flow.wait("event")
        flow.receive("second", "event")
    flow.gather("children", [Call(member, 1), Call(broken)])


@workflow
def restarting(flow, again=True):
    flow.call("child", Call(member))
    return flow.restart(False) if again else None


def use_statements():
    """Run each statement and trigger often enough for the connection to keep their plans."""
    with transaction.atomic():
        execute(connection, "SET CONSTRAINTS ALL IMMEDIATE")  # or a commit hides their reads
        waiting = [batch([Call(member.using(run_after=60))] * 3) for _ in range(2)]
    runs = [everything.using(unique=key).enqueue() for key in "ab"]
    restarting.enqueue()
    drain()
    ids = {message_of_task("default", run.id).pk for run in (*runs, *waiting)}
    assert steps_of(connection).wakeable([*ids]) == ids
    late = batch([Call(member)])
    late.discard()
    assert claim("default", "default", worker="test") == []  # ahead of the sweep
    assert all([send(runs[0], "event"), cancel(runs[1]), cancel(waiting[0])])
    assert not send(runs[0], "event")
    assert send(runs[0], "event", append=True)
    waiting[1].discard()
    assert len(steps_of(connection).member_counts(ids)) == 2
    assert steps_of(connection).progress(message_of_task("default", waiting[0].id).pk).failed == 3
    drain()
    assert DeadLetter.objects.redrive([runs[0].id]) == 1
    drain()
    assert DeadLetter.objects.purge(DeadLetter.objects.values_list("pk", flat=True)) == 14


def add_large_run(size, state="done"):
    run = Message.objects.get(message_id=batch([Call(member)] * 2).id).pk
    without_triggers(MORE_CHILDREN.format(run=run, state=state, size=size))


def add_other_runs(size):
    without_triggers(OTHER_RUNS.format(size=size))


def end_children():
    without_triggers(
        f"UPDATE mqlite_steps SET state = 'done' WHERE position > {FIRST_ID}",
        "REINDEX TABLE mqlite_steps",  # without the entries of dead rows
    )


def analyze():
    execute(connection, f"ANALYZE {TABLES}")


def empty():
    """Delete the rows and keep their pages, as an old transaction does."""
    without_triggers(
        "DELETE FROM mqlite_steps",
        "DELETE FROM mqlite_messages",
        f"VACUUM (TRUNCATE false, INDEX_CLEANUP on) {TABLES}",
    )


HISTORIES = (
    "analyzed while empty",
    "analyzed with only dead rows",
    "analyzed while the children were open",
    "analyzed while full",
    "never analyzed",
)


def live_through(history, size):
    """Give the tables and the plans of the connection this past. In the end, they are full."""
    large, others = partial(add_large_run, size), partial(add_other_runs, size)
    pasts = (
        [analyze, use_statements, others, large],
        [others, large, empty, analyze, use_statements, others, large],
        [partial(large, "open"), analyze, end_children, others],
        [others, large, analyze],
        [use_statements, others, large],
    )
    execute(connection, FORGET_STATISTICS)
    connection.close()  # with its plans
    for step in pasts[HISTORIES.index(history)]:
        step()


def larger_than(rows, statements):
    """Return the statements that have read more, by their names if they are the app's."""
    return {STATEMENTS.get(read.sql, read.sql) for read in statements if read.rows > rows}


@pytest.mark.parametrize("size", [1_000, pytest.param(100_000, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize(
    "history",
    [*HISTORIES[:3], *(pytest.param(name, marks=pytest.mark.exhaustive) for name in HISTORIES[3:])],
)
def test_statements_read_few_rows(history, size):
    live_through(history, size)

    with reads() as of_large_run:
        drain(raise_errors=True)
    with reads() as of_small_runs:
        use_statements()
    without_triggers("UPDATE mqlite_steps SET unseen = true")
    with reads() as of_backlog:
        assert sweep("default", limit=10) == 10
        sweep_promptly("default", [FIRST_ID + size])

    assert larger_than(300, of_large_run) - OF_ALL_CHILDREN == set()
    assert larger_than(4 * size, of_large_run) == set()
    assert larger_than(300, of_small_runs + of_backlog) == set()
    assert set(STATEMENTS) - {read.sql for read in of_large_run + of_small_runs} == set()

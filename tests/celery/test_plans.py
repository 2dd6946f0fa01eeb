"""No statement or trigger of the app scans, whatever the statistics and the cached plans."""

import re
from contextlib import closing

import pytest
from celery import chord, group
from django.db import connection, connections

from django_mqlite.celery import store
from django_mqlite.celery.extension import CeleryExtension
from django_mqlite.celery.results.sweep import sweep
from django_mqlite.celery.tenant_records import TenantRecords
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain
from tests.support.engines import execute
from tests.support.plans import accesses, analyzed_database, empty_database, plan_of
from tests.support.reads import reads
from tests.support.schema import SCHEMAS
from tests.support.statements import statements_of

STATEMENTS = {name: statement.sql for name, statement in statements_of(store).items()}

SCHEMA = (SCHEMAS / "sqlite/celery.sql").read_text(encoding="utf-8")

TRIGGERS = {
    f"{name}[{number}]": re.sub(r"\b(NEW|OLD)\.(\w+)", r":\2", sql)
    for name, body in re.findall(r"TRIGGER (\w+).*?BEGIN(.*?)END;", SCHEMA, re.DOTALL)
    for number, sql in enumerate(filter(str.strip, body.split(";")))
}

# For each value of n: the kind, name, member and expires_at of a row.
POPULATIONS = {
    "one large chord": "'part', 'chord', '' || n, NULL",
    "results": "'result', '' || n, '', 9000000000000 + n",
    "end records": "'ended', '' || n, '', 0",
}

KEY = "INDEX sqlite_autoindex_mqlite_celery_1"
BY_NAME, BY_MEMBER = f"{KEY} (kind=? AND name=?)", f"{KEY} (kind=? AND name=? AND member=?)"
BY_TASK = "INDEX mqlite_messages_correlation_id (correlation_id=?)"

EXPECTED = {
    **dict.fromkeys(
        ("ADD_PARTS_ON_SQLITE", "COUNT", "LOCK_RATE", "OPEN_CHORD", "PUT"), frozenset()
    ),
    **dict.fromkeys(("mqlite_celery_deleted[0]", "mqlite_celery_died[0]"), frozenset()),
    **{name: {BY_MEMBER} for name in ("EXPIRE", "GET", "REPLACE_PART", "SET_RATE", "SIZE_CHORD")},
    **{
        f"mqlite_celery_{name}[{number}]": {BY_MEMBER, BY_TASK}
        for name in ("copied", "redriven")
        for number in range(2)
    },
    "mqlite_celery_sent[0]": {BY_MEMBER},
    "mqlite_celery_sent[1]": {BY_MEMBER, "INTEGER PRIMARY KEY (rowid=?)"},
    "BODY": {BY_MEMBER},
    "DELETE": {BY_NAME},
    "DUE": {"INDEX mqlite_celery_due (expires_at<?)"},
    "EACH_PREDECESSOR_ON_SQLITE": {"SCAN"},
    "FORGET": {BY_TASK},
    "FORGET_MESSAGE": {"INTEGER PRIMARY KEY (rowid=?)"},
    "FORGET_POSTPONEMENTS": {"INTEGER PRIMARY KEY (rowid=?)"},
    "MESSAGES": {BY_TASK},
    "PARTS": {BY_NAME, BY_MEMBER},
    "RESULT": {BY_MEMBER, BY_TASK},
    "RESULTS": {BY_MEMBER, BY_TASK},
    "PREDECESSORS_ON_SQLITE": {"SCAN"},  # of the first entries of three partial indexes
    "RETRIES": {"INDEX mqlite_messages_scheduled (queue=?)"},
    "TAKE": {BY_MEMBER},
}


@pytest.mark.sqlite_only("reads the plans of SQLite")
def test_statements_use_their_indexes_on_sqlite():
    statements = {name: sql for name, sql in STATEMENTS.items() if "POSTGRESQL" not in name}
    del statements["TAKE_UNLOCKED"]

    def ways(database):
        return {
            name: accesses(plan, sql, "mqlite_celery") | accesses(plan, sql, "mqlite_messages")
            for name, sql in (statements | TRIGGERS).items()
            for plan in [plan_of(database, sql)]
        }

    with closing(empty_database()) as database:
        database.executescript(SCHEMA)
        assert ways(database) == EXPECTED
    with closing(analyzed_database("archive")) as database:
        database.executescript(SCHEMA)
        for population, row in POPULATIONS.items():
            database.executescript(f"""
                DELETE FROM mqlite_celery;
                INSERT INTO mqlite_celery (kind, name, member, expires_at)
                SELECT {row} FROM (SELECT id AS n FROM mqlite_messages);
                ANALYZE mqlite_celery
            """)
            assert ways(database) == EXPECTED, population


SIZE = 10_000

FILL = [
    *(
        f"""INSERT INTO mqlite_celery (kind, name, member, expires_at)
            SELECT {POPULATIONS[name]} FROM generate_series(1, {SIZE}) AS n"""
        for name in ("one large chord", "results")
    ),
    f"""INSERT INTO mqlite_messages (queue, state, visible_at, enqueued_at, finished_at, kept_until,
                                     correlation_id, content_type, body)
        SELECT 'celery', 'completed', 1, 1, 1, 9000000000000, n, '{store.CELERY}', ''
          FROM generate_series(1, {SIZE}) AS n""",
]


def analyze():
    execute(connection, "ANALYZE mqlite_celery, mqlite_messages")


@pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "analyzed", ["empty", *(pytest.param(n, marks=pytest.mark.exhaustive) for n in ("new", "full"))]
)
@pytest.mark.usefixtures("new_tables")
def test_statements_read_few_rows_on_postgresql(task, add, total, analyzed):
    @task(bind=True, rate_limit="1000/s")
    def member(self):
        self.update_state(state="PROGRESS")
        return 1

    @task(rate_limit="1/h")
    def limited():
        pass

    def use_statements():
        Queue.objects.create_queue("side")
        result = chord([member.s().set(priority=-1), add.s(1, 1), add.s(2, 2)], total.s())()
        ids = sorted(Message.objects.filter(state="active").values_list("pk", flat=True))
        Message.objects.filter(pk__in=ids[1:]).discard()
        sweep("default", limit=10)
        DeadLetter.objects.redrive(ids[1:2])
        DeadLetter.objects.redrive(ids[2:], into="side")
        drain("side")
        drain("side", "celery")
        assert (result.get(), result.parent.join_native()) == (7, [1, 2, 4])
        result.forget()
        group(limited.s(), limited.s()).delay()
        drain()
        add.apply_async((1, 1), countdown=600)
        store.Records(connections["default"], 0).has_predecessor("id")
        of_tenant = TenantRecords(connections["default"], 0, owner="public")
        of_tenant.search_predecessors("id")
        of_tenant.forget(result.id)
        CeleryExtension().count_retries("default", "celery")
        group(add.s("large" * 2**18, "")).delay().revoke()

    if analyzed == "empty":  # with pages but no rows, the planner expects one row from any index
        for sql in (*FILL, "DELETE FROM mqlite_messages", "DELETE FROM mqlite_celery"):
            execute(connection, sql.replace(f"1, {SIZE})", "1, 500)"))
    analyze()
    use_statements()  # the triggers cache their plans while the tables are small
    for sql in FILL:
        execute(connection, sql)
    if analyzed == "full":
        analyze()

    with reads() as statements:
        use_statements()

    own = {" ".join(sql.split()): name for name, sql in STATEMENTS.items()}
    # The other statements that change dead letters run the triggers.
    checked = [read for read in statements if read.sql in own or "dead_lettered" in read.sql]
    assert {own.get(read.sql, read.sql) for read in checked if read.rows > 300} == set()
    unused = set(STATEMENTS) - {own.get(read.sql) for read in statements}
    assert unused == {"EXPIRE", "TAKE", *(name for name in STATEMENTS if "SQLITE" in name)}

"""The plan of each statement and trigger of the app is pinned, whatever the statistics."""

import re
from contextlib import closing

import pytest

from django_mqlite.workflows.store.sqlite import SQLiteSteps
from tests.support.plans import accesses, analyzed_database, empty_database, plan_of
from tests.support.schema import SCHEMAS
from tests.support.statements import statements_of

pytestmark = [
    pytest.mark.sqlite_only("reads the plans of SQLite"),
    pytest.mark.xdist_group("steps"),
]

SCHEMA = (SCHEMAS / "sqlite/workflows.sql").read_text(encoding="utf-8")

# For 2,000 values of n: the run, name, position, kind, state, child and unseen of a row.
POPULATIONS = {
    "one batch that has just begun": "1, ':batch', n, 'child', 'open', n, 0",
    "one batch that has just ended": "1, ':batch', n, 'child', 'done', n, 1",
    "one long run": "1, 'step ' || n, 0, 'step', 'done', NULL, 0",
    "many waiting runs": "n, 'event', 0, 'wait', 'open', NULL, 0",
    "many small batches": "1 + n / 4, ':batch', n % 4, 'child', 'open', n, n % 2",
    "ten steps": "1 + n % 10, 'step', 0, 'step', 'done', NULL, 0",
}
FILL = """
    DELETE FROM mqlite_steps;
    INSERT OR IGNORE INTO mqlite_steps (started_at, run, name, position, kind, state, child, unseen)
    SELECT 1, {} FROM (SELECT id AS n FROM mqlite_messages LIMIT 2000);
    ANALYZE mqlite_steps
"""

KEY = "INDEX sqlite_autoindex_mqlite_steps_1"
BY_ID = "INTEGER PRIMARY KEY (rowid=?)"
STEP = f"{KEY} (run=? AND name=? AND position=?)"
CHILDREN = f"{KEY} (run=? AND name=? AND position>?)"
RUN = f"{KEY} (run=?)"
CHILD = "INDEX mqlite_steps_child (child=?)"
OPEN_IN_STEP = "INDEX mqlite_steps_open (<expr>=? AND <expr>=?)"
OPEN_IN_RUN = "INDEX mqlite_steps_open (<expr>=?)"
UNSEEN = "INDEX mqlite_steps_unseen (<expr>>?)"

# How each statement accesses steps and messages.
EXPECTED = {
    "ADD_CHILDREN": set(),
    "ADD_EVENT": {BY_ID},
    "SYNC_REDRIVEN": {CHILD, BY_ID},
    "ANY_UNSEEN": {UNSEEN},
    "CANCEL_STATE": {STEP, BY_ID},
    "CHECK_STEP": {STEP, OPEN_IN_STEP},
    "CHILDREN": {CHILDREN},
    "CLEAR": {BY_ID},
    "COUNTS": {CHILDREN},
    "DELETE": {STEP},
    "DELETE_HISTORY": {RUN},
    "END": {STEP},
    "EVENT_NAMES": {f"{KEY} (run=? AND name>? AND name<?)"},
    "EVENTS": {f"{KEY} (run=? AND name>? AND name<?)"},
    "FIND": {STEP},
    "FIRST_BEYOND": {RUN},
    "FREE_KEY": {BY_ID},
    "LOCK_AND_RESET": {BY_ID},
    "KEEP": {BY_ID},
    "LAST_ATTEMPT": {STEP, OPEN_IN_RUN, BY_ID},
    "LAST_CHILDREN": {CHILD, OPEN_IN_STEP, OPEN_IN_RUN, BY_ID},
    "LOAD": {RUN},
    "LOCK_OPEN_CHILDREN": {OPEN_IN_RUN},
    "LOCK_UNSEEN": {UNSEEN},
    "LOCK_UNSEEN_OF": {"INDEX mqlite_steps_unseen (<expr>=?)"},
    "MEMBER_COUNTS": {CHILDREN},
    "OLDEST_EVENTS": {CHILDREN},
    "OPEN_CHILDREN": {OPEN_IN_RUN},
    "PARENT": {CHILD},
    "PARK": {BY_ID},
    "PROGRESS": {BY_ID, RUN, CHILDREN, f"{KEY} (run=? AND name=?)"},
    "REACH": set(),
    "RECORD": set(),
    "REQUEST_CANCEL": {BY_ID},
    "REQUESTS": {BY_ID},
    "RESTART": {BY_ID},
    "RUN_STATUS": {CHILD, STEP, BY_ID, "INDEX mqlite_steps_unseen (<expr>>? AND <expr><?)"},
    "SAVE": set(),
    "SEND": {STEP, BY_ID},
    "STARTED_RUNS": {STEP, OPEN_IN_RUN, BY_ID},
    "STOPPED": {CHILD, STEP, BY_ID},
    "SPARE": {CHILD, BY_ID},
    "STOPPING": {OPEN_IN_RUN, BY_ID},
    "SUSPEND": {BY_ID},
    "UNSTARTED": {STEP, OPEN_IN_RUN, BY_ID},
    "WAKE": {STEP, OPEN_IN_STEP, BY_ID},
    "WAKEABLE": {
        "INDEX mqlite_steps_waiting (<expr>=? AND <expr>=?)",
        "INDEX mqlite_steps_unseen (<expr>>? AND <expr><?)",
        OPEN_IN_STEP,
        BY_ID,
    },
    "mqlite_child_delete[0]": {CHILD},
    "mqlite_child_end[0]": {CHILD},
    "mqlite_run_discard[0]": {RUN},
    "mqlite_steps_redrive[0]": {CHILD, STEP},
    "mqlite_steps_redrive[1]": {RUN},
    "mqlite_steps_redrive[2]": {RUN},
    "cascade": {RUN},
}

STATEMENTS = {name: statement.sql for name, statement in statements_of(SQLiteSteps).items()}
STATEMENTS["cascade"] = "DELETE FROM mqlite_steps WHERE run = :id"
STATEMENTS |= {
    f"{name}[{number}]": re.sub(r"\b(NEW|OLD)\.(\w+)", r":\2", sql)
    for name, body in re.findall(r"TRIGGER (\w+).*?BEGIN(.*?)END;", SCHEMA, re.DOTALL)
    for number, sql in enumerate(filter(str.strip, body.split(";")))
}


@pytest.fixture(scope="module")
def plans():
    """The plans of each statement, without statistics and with those of each population."""
    found = {name: {} for name in STATEMENTS}

    def collect(population, database):
        for name, sql in STATEMENTS.items():
            found[name][population] = plan_of(database, sql)

    with closing(empty_database()) as database:
        database.executescript(SCHEMA)
        collect("no statistics", database)
    with closing(analyzed_database("set aside")) as database:
        database.executescript(SCHEMA)
        for population, row in POPULATIONS.items():
            database.executescript(FILL.format(row))
            collect(population, database)
    return found


def test_every_statement_and_trigger_has_an_expected_plan():
    assert set(EXPECTED) == set(STATEMENTS)


@pytest.mark.parametrize("name", STATEMENTS)
def test_statement_accesses_rows_by_its_indexes(plans, name):
    def ways(plan):
        tables = ("mqlite_steps", "mqlite_messages")
        return {way for table in tables for way in accesses(plan, STATEMENTS[name], table)}

    other = {key: plan for key, plan in plans[name].items() if ways(plan) != EXPECTED[name]}

    assert other == {}


@pytest.mark.parametrize("name", [name for name, sql in STATEMENTS.items() if "LIMIT" in sql])
def test_statement_with_a_limit_does_not_sort(plans, name):
    assert [plan for plan in plans[name].values() if "FOR ORDER BY" in str(plan)] == []

"""The rows and pages that statements read on PostgreSQL, and tables that mislead its planner."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import NamedTuple

from django.db import connection

from django_mqlite.utils.foreign_code import own_wrapper
from tests.support.engines import execute

COUNTERS = """
    SELECT sum(pg_stat_get_xact_tuples_returned(oid))::int,
           sum(pg_stat_get_xact_blocks_fetched(oid))::int
      FROM unnest('{%s}'::oid[]) AS oid
"""


class Read(NamedTuple):
    rows: int
    """Rows and index entries, including the entries of dead rows."""
    pages: int
    sql: str


@contextmanager
def reads() -> Iterator[list[Read]]:
    """Collect the reads of each statement of the default connection in the package's tables."""
    relations = execute(connection, "SELECT oid FROM pg_class WHERE relname ~ '^mqlite_'")
    counters = COUNTERS % ",".join(str(oid) for (oid,) in relations)
    collected: list[Read] = []

    @own_wrapper
    def count(run, sql, *arguments):
        driver = connection.connection
        with driver.transaction() if driver.autocommit else nullcontext():  # keeps the counters
            rows, pages = driver.execute(counters).fetchone()
            result = run(sql, *arguments)
            rows_after, pages_after = driver.execute(counters).fetchone()
        collected.append(Read(rows_after - rows, pages_after - pages, " ".join(sql.split())))
        return result

    with connection.execute_wrapper(count):
        yield collected


ROWS_READ = """
    SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
     WHERE relname LIKE 'mqlite_messages%'
"""


def work_of(function):
    """Return the rows that PostgreSQL reads, or SQLite's instructions divided by ten."""
    if connection.vendor == "postgresql":
        ((before,),) = execute(connection, ROWS_READ)
        function()
        return execute(connection, ROWS_READ)[0][0] - before
    steps = []
    connection.connection.set_progress_handler(lambda: steps.append(1), 10)
    try:
        function()
    finally:
        connection.connection.set_progress_handler(None, 0)
    return len(steps)


def cost_of(function):
    """Do what work_of() does, but count the rows of all the package's tables."""
    if connection.vendor == "sqlite":
        return work_of(function)
    with reads() as statements:
        function()
    return sum(statement.rows for statement in statements)


FORGET_STATISTICS = {
    "sqlite": [f"DROP TABLE IF EXISTS sqlite_stat{number}" for number in (1, 4)],
    "postgresql": ["DELETE FROM pg_statistic WHERE starelid::regclass::text ~ '^mqlite_'"],
}


def forget_statistics():
    """Undo ANALYZE, so that it does not affect later tests."""
    for sql in FORGET_STATISTICS[connection.vendor]:
        execute(connection, sql)
    connection.close()  # SQLite keeps the statistics that it has loaded

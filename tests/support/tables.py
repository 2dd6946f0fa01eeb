"""The contents of all tables, to be compared before and after an operation."""

from django.db import connection

from tests.support.engines import execute


def all_rows() -> dict[str, list[tuple]]:
    """Return the rows of every table of the package, by table."""
    tables = [name for name in connection.introspection.table_names() if name.startswith("mqlite_")]
    return {name: sorted(execute(connection, f"SELECT * FROM {name}"), key=repr) for name in tables}

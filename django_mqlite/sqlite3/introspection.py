"""Let `inspectdb` describe the package's tables, also with Django's engine for SQLite."""

from collections.abc import Callable
from functools import partial
from typing import Any

METHOD = "_get_column_collations"


def skip_collations(connection: Any, **_: Any) -> None:
    """Keep Django from parsing these tables for collations. A receiver of connection_created.

    Its parser expects the columns at the end of CREATE TABLE, and raises IndexError for the white
    space after STRICT. The tables have no collations.
    """
    introspection = connection.introspection
    if hasattr(introspection, METHOD) and METHOD not in vars(introspection):
        setattr(introspection, METHOD, partial(_collations, getattr(introspection, METHOD)))


def _collations(parse: Callable[[Any, str], object], cursor: Any, table_name: str) -> object:
    return {} if table_name.startswith("mqlite_") else parse(cursor, table_name)

"""Let tools describe and drop the package's tables, also with Django's engine for SQLite."""

from collections.abc import Callable
from functools import partial
from typing import Any

METHOD = "_get_column_collations"


def adapt_introspection(connection: Any, **_: Any) -> None:
    """Wrap two methods of a SQLite connection's introspection. A receiver of connection_created."""
    introspection = connection.introspection
    if hasattr(introspection, METHOD) and METHOD not in vars(introspection):
        setattr(introspection, METHOD, partial(_collations, getattr(introspection, METHOD)))
        introspection.django_table_names = partial(_table_names, introspection)


def _collations(parse: Callable[[Any, str], object], cursor: Any, table_name: str) -> object:
    """Skip these tables, which have none: Django's parser raises IndexError after STRICT."""
    return {} if table_name.startswith("mqlite_") else parse(cursor, table_name)


def _table_names(introspection: Any, *args: Any, **options: Any) -> list[str]:
    """List the messages first, because django-test-migrations drops the tables in this order.

    Dropping the queues deletes their messages, whose triggers fail if an app's table is gone.
    """
    names: list[str] = type(introspection).django_table_names(introspection, *args, **options)
    return sorted(names, key=lambda name: name != "mqlite_messages")

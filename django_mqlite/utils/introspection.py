"""Let tools describe and drop the package's tables on SQLite and libSQL."""

from collections.abc import Callable
from typing import Any

from django.db.backends.sqlite3 import introspection

METHOD = "_get_column_collations"


class DatabaseIntrospection(introspection.DatabaseIntrospection):
    """The introspection of the package's engines."""

    def _get_column_collations(self, cursor: Any, table_name: str) -> object:
        return collations(getattr(super(), METHOD), cursor, table_name)

    def django_table_names(self, *args: Any, **options: Any) -> list[str]:
        return table_names(super().django_table_names, *args, **options)


def collations(parse: Callable[[Any, str], object], cursor: Any, table_name: str) -> object:
    """Skip these tables, which have none: Django's parser raises IndexError after STRICT."""
    return {} if table_name.startswith("mqlite_") else parse(cursor, table_name)


def table_names(list_names: Callable[..., list[str]], *args: Any, **options: Any) -> list[str]:
    """List the messages first, because django-test-migrations drops the tables in this order.

    Dropping the queues deletes their messages, whose triggers fail if an app's table is gone.
    """
    return sorted(list_names(*args, **options), key=lambda name: name != "mqlite_messages")

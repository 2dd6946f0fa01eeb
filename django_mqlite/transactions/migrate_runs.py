"""The runs of `migrate`, whose migrations and receivers may use the queue before it is ready."""

from typing import Literal
from weakref import WeakKeyDictionary

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, ProgrammingError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .django_internals import is_test_run

migrate_runs: WeakKeyDictionary[BaseDatabaseWrapper, Literal["migrations", "post_migrate"]]
migrate_runs = WeakKeyDictionary()
"""The phase of each `migrate` that is running, on any database."""

unmigrated_names: dict[str, object] = {}
"""The NAME at startup of each database that this process has not migrated."""


def migrate_phase() -> str | None:
    """Return the phase of the `migrate` that this thread is running, or None."""
    for connection in connections.all(initialized_only=True) if migrate_runs else ():
        if connection in migrate_runs:
            return migrate_runs[connection]
    return None


def refuse_real_database(using: str) -> None:
    """Raise ImproperlyConfigured if a test runner has yet to replace this database.

    It creates its databases one by one, so a real worker would run what the tests have enqueued.
    """
    if is_test_run() and unmigrated_names.get(using) == connections[using].settings_dict["NAME"]:
        raise ImproperlyConfigured(
            f"Nothing was stored: the tests are migrating another database, and {using!r} is "
            f"still your real one. {_only_for(using)} Alternatively, list {using!r} in the "
            "tests' `databases` and in the other databases' TEST['DEPENDENCIES'], and set its own "
            "to []."
        )


def require_tables(connection: BaseDatabaseWrapper) -> None:
    """Raise the database's usual error for a missing table, but with the way out."""
    if "mqlite_queues" in connection.introspection.table_names():
        return
    using = connection.alias
    option = "" if using == DEFAULT_DB_ALIAS else f" --database {using}"
    advice = f"First run `manage.py migrate{option}`, without an app label."
    if connection not in migrate_runs:
        advice += f" {_only_for(using)}"
    elif migrate_runs[connection] == "migrations":
        advice = (
            "Add ('django_mqlite', '0001_initial') to the dependencies of the migration that uses "
            "the queue, or use the queue in a receiver of post_migrate."
        )
    kind = ProgrammingError if connection.vendor == "postgresql" else OperationalError
    raise kind(f"The queue's tables do not exist in database {using!r}. {advice}")


def _only_for(using: str) -> str:
    return f"In a receiver of post_migrate, use the queue only if `using == {using!r}`."

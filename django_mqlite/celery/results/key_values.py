"""The methods set(), get() and delete() of Celery's key-value backends, such as that for Redis.

Projects call them in AppConfig.ready() to test the backend, and so also when `migrate` starts.
"""

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from django.apps import apps
from django.db import connections
from kombu.utils import json
from kombu.utils.encoding import bytes_to_str

from ...exceptions import MessageTooLarge
from ...models import Message
from ...transactions.notifier import database_path
from ...transactions.schema_check import has_current_tables
from ...utils.foreign_code import get_logger
from ...utils.validation import checked_text
from ..callers import as_broker, reconnecting
from ..sizes import check_result, result_limit
from . import storage

logger = get_logger("django_mqlite")

KIND = "value"


def set_value(key: str | bytes, value: object, keep_ms: int) -> None:
    """Store the value as Kombu's JSON, which has bytes. Raises the errors of a result's value."""
    name = _name_of(key)
    check_result(value, limit := result_limit())
    if len(text := json.dumps(value)) > limit:
        raise MessageTooLarge(len(text), limit)
    _if_migrated("set", lambda: storage.put(KIND, name, text, keep_ms))


def get_value(key: str | bytes) -> Any:
    """Return the value, or None."""
    name = _name_of(key)
    text = _if_migrated("get", lambda: storage.stored(KIND, name))
    return None if text is None else json.loads(text)


def delete_value(key: str | bytes) -> None:
    name = _name_of(key)
    _if_migrated("delete", lambda: storage.forget(KIND, name))


def _name_of(key: str | bytes) -> str:
    return checked_text(bytes_to_str(key), "key")


@as_broker
def _if_migrated(method: str, query: Callable[[], str | None]) -> str | None:
    connection = connections[Message.objects.database]
    with nullcontext() if apps.ready else _during_setup(connection):
        if storage.is_database_forbidden() or reconnecting(lambda: _has_tables(connection)):
            return query()
    logger.warning("the result backend's %s() does nothing until you run `migrate`", method)
    return None


@contextmanager
def _during_setup(connection: Any) -> Iterator[None]:
    """Query without Django's warning, and leave no connection for a server's forks to share."""
    is_new = connection.connection is None
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Accessing the database during", RuntimeWarning)
            yield
    finally:
        if is_new:
            connection.close()
            getattr(connection, "close_pool", lambda: None)()


def _has_tables(connection: Any) -> bool:
    if (path := database_path(connection.alias)) and not path.exists():  # connecting may fail
        return False
    has_records = "mqlite_celery" in connection.introspection.table_names()
    return has_records and has_current_tables(connection)

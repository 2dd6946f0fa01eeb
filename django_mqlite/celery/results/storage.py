"""The results of tasks and groups. In a test without a database, they are kept in memory."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, cast

from django.db import connections
from django.db.models import Q
from kombu.utils.functional import LRUCache

from ...models import Message
from ...transactions.django_internals import is_test_run
from ...transactions.outages import allow_time_for
from ...utils.validation import checked_text
from ..callers import from_anywhere
from ..owners import active_owner
from ..runs import owner_of, read, records, write_records
from ..store import Records

_in_memory: Any = LRUCache(limit=10_000)


@from_anywhere
def is_database_forbidden() -> bool:
    """Return whether this is a SimpleTestCase, or a test that pytest-django keeps from querying."""
    if not is_test_run():
        return False
    connection = connections[Message.objects.database]
    # Both replace a method of the connection with one that raises an error.
    methods = (connection.cursor, connection.ensure_connection)
    modules = [getattr(method, "__module__", None) for method in methods]
    return modules[0] == "django.test.testcases" or modules[1] == "pytest_django.plugin"


def is_storable(id: str) -> bool:
    """Return whether the databases accept the id. It may come from a URL, for example."""
    with suppress(ValueError):
        return bool(checked_text(id, "id"))
    return False


def is_of_tasks(task_ids: Collection[str]) -> Q:
    """Select the messages of the tasks that these ids mean in the active schema."""
    if (owner := active_owner()) is None:
        return Q(correlation_id__in=task_ids)
    return Q(pk__in=[pk for id in task_ids for pk, _ in records(owner).messages(id)])


def stored_results(task_ids: Iterable[object]) -> dict[str, str]:
    """Return the latest result of each task that has one, as JSON."""
    ids = list(filter(is_storable, map(str, task_ids)))
    if is_database_forbidden():
        return {id: _in_memory["result", id] for id in ids if ("result", id) in _in_memory}
    owner = owner_of(ids[0]) if len(ids) == 1 else active_owner()
    return read(lambda: records(owner).results(ids))


def stored(kind: str, id: str) -> str | None:
    """Return a "group" or a "value" as JSON, or None."""
    if is_database_forbidden():
        return cast("str | None", _in_memory.get((kind, id)))
    owner = owner_of(id)
    return read(lambda: records(owner).get(kind, id)) if is_storable(id) else None


def put(kind: str, id: str, value: str, keep_ms: int, state: str | None = None) -> None:
    """Store a "result", a "group" or a "value"."""
    if is_database_forbidden():
        _in_memory[kind, id] = value
    else:
        write_records(partial(put_row, kind, id, value, keep_ms, state), owner=owner_of(id))


def put_row(kind: str, id: str, value: str, keep_ms: int, state: str | None, rows: Records) -> None:
    """Store a value in the open transaction, whose timeouts grow with its size."""
    allow_time_for(connections[Message.objects.database], len(value))
    rows.put(kind, id, value, keep_ms, state)


def forget(kind: str, id: str) -> None:
    """Delete a "result", a "group" or a "value"."""
    if is_database_forbidden():
        _in_memory.pop((kind, id), None)
    else:
        write_records(
            lambda rows: rows.forget(id) if kind == "result" else rows.delete(kind, id),
            owner=owner_of(id),
        )

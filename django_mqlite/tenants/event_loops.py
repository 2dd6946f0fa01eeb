"""Show a delivery's tenant to its coroutines.

In an event loop, Django creates other connection objects than in the thread that runs the queries.
They start in the public schema, which django-tenants would use for cache keys, files and logs.
This replaces the private `connections._connections`; see tests/private_apis.
"""

from asyncio import _get_running_loop
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Any

from asgiref.local import Local
from django.db import connections

TENANT_ATTRIBUTES = ("tenant", "schema_name", "include_public_schema")


def tenant_in_event_loops(connection: Any) -> ExitStack:
    """Give the coroutines of the block the connection's tenant, also one that it gets later.

    A change travels with the context. So a coroutine sees the tenant that its own synchronous call
    has left, and not one that the call of another coroutine has selected for a moment.
    """
    stack = ExitStack()
    if _get_running_loop():  # such as Playwright's: this is already the loop's connection
        return stack
    if not isinstance(original := vars(connections)["_connections"], _Storage):
        vars(connections)["_connections"] = _Storage(original)
    scopes: dict[object, _Scope] = {}

    def scope() -> _Scope:
        """Return the earlier scope after a schema_context(), with the state of its connections."""
        key = connection.schema_name, type(connection.tenant)
        if key not in scopes or not scopes[key].has_tenant_of(connection):
            scopes[key] = _Scope(connection)
        return scopes[key]

    def set_tenant(*args: Any, **kwargs: Any) -> None:
        earlier(*args, **kwargs)
        if not _get_running_loop():
            _scope.set(scope())

    stack.enter_context(_scope.set(scope()))
    earlier = connection.set_tenant
    if "set_tenant" in vars(connection):  # restore_context() within a task
        stack.callback(setattr, connection, "set_tenant", earlier)
    else:
        stack.callback(delattr, connection, "set_tenant")
    connection.set_tenant = set_tenant
    return stack


class _Scope:
    """The connection objects of one delivery's coroutines, for one tenant.

    They are not those of the caller: with EAGER, a task runs in the event loop of an async view.
    """

    def __init__(self, connection: Any) -> None:
        self.by_alias = Local(thread_critical=True)
        self._own = connection
        self._tenant = {name: getattr(connection, name) for name in TENANT_ATTRIBUTES}

    def has_tenant_of(self, connection: Any) -> bool:
        return self._tenant["tenant"] is connection.tenant

    def prepare(self, connection: Any) -> None:
        """Copy the tenant. set_tenant() would call EXTRA_SET_TENANT_METHOD, which may query."""
        # utils/loop_marks.py passes the thread's own, on which the task may have chosen a tenant.
        if connection.alias == self._own.alias and connection is not self._own:
            vars(connection).update(self._tenant)


_scope: ContextVar[_Scope] = ContextVar("mqlite_tenant_scope")


def _current_scope() -> _Scope | None:
    return _scope.get(None) if _get_running_loop() else None


class _Storage:
    """The object in which `connections` keeps its connections. Threads use Django's own."""

    def __init__(self, original: object) -> None:
        vars(self)["_original"] = original

    def _current(self) -> object:
        scope = _current_scope()
        return scope.by_alias if scope else self._original

    def __getattr__(self, alias: str) -> Any:
        return getattr(self._current(), alias)

    def __setattr__(self, alias: str, connection: object) -> None:
        if scope := _current_scope():
            scope.prepare(connection)
        setattr(self._current(), alias, connection)

    def __delattr__(self, alias: str) -> None:
        delattr(self._current(), alias)

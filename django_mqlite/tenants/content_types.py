"""Cache content types by schema, because their ids can differ between tenants.

Django has one cache for all threads, and django-tenants only clears it when a tenant is selected.
A task would read the ids of another tenant that runs at the same time. This replaces the private
`_cache` of Django's manager; see tests/private_apis.
"""

from asyncio import _get_running_loop
from collections import ChainMap
from collections.abc import Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from functools import cache
from typing import Any

from django.apps import apps
from django.db import connections

from .schemas import current_schema

type _Types = dict[object, Any]
"""The content types of one schema, by id and by natural key."""

type _Entries = dict[tuple[str, str | None], _Types]
"""Those by alias and schema."""

_of_delivery: ContextVar[_Entries] = ContextVar("mqlite_content_types")


def own_content_types(tenants_alias: str) -> AbstractContextManager[object]:
    """Give the block a cache that other threads do not clear.

    A coroutine depends on that to assign a GenericForeignKey, because it cannot repeat the query.
    """
    _install(tenants_alias)
    return _of_delivery.set({})


class _Cache:
    """The methods that Django's manager calls on its dict, whose keys are aliases."""

    def __init__(self, tenants_alias: str) -> None:
        self._tenants_alias = tenants_alias
        self._shared: _Entries = {}

    def __getitem__(self, alias: str) -> Mapping[object, Any]:
        if _of_delivery.get(None) is None and _get_running_loop():
            # An async view's connection has no tenant. It reads all entries, as without this class.
            entries = reversed(self._shared.copy().items())
            return ChainMap(*(types for (using, _), types in entries if using == alias))
        return _of_delivery.get(self._shared)[alias, current_schema()]

    def setdefault(self, alias: str, default: _Types) -> _Types:
        return _of_delivery.get(self._shared).setdefault((alias, current_schema()), default)

    def clear(self) -> None:
        self._shared.clear()
        # django-tenants also calls this while it creates the connection of a thread or coroutine.
        if any(c.alias == self._tenants_alias for c in connections.all(initialized_only=True)):
            _of_delivery.get({}).clear()


@cache
def _install(tenants_alias: str) -> None:
    """Replace the cache on the class, to reach the copies that db_manager() has already made."""
    manager: Any = apps.get_model("contenttypes", "ContentType").objects
    original, by_schema = vars(manager)["_cache"], _Cache(tenants_alias)

    def get_cache(manager: object) -> object:
        own = vars(manager)["_cache"]
        return by_schema if own is original else own  # a migration's model has its own

    def set_cache(manager: object, value: object) -> None:
        vars(manager)["_cache"] = value

    type(manager)._cache = property(get_cache, set_cache)  # noqa: SLF001

"""The names of schedules inside a tenant.

A schedule belongs to the tenant in its context. It is stored under its name, or if that is taken,
under its name, a dot and the tenant's digest. Both are valid names, so workers need not know of
tenants, and a project whose names are unique stores what 0.9.0 did.
"""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Q, QuerySet

from ..handlers.middleware import SavedContext
from ..handlers.periodic import all_schedules
from ..queue.support.base import get_model
from ..recurrence import Schedule
from ..store.base.rules import RUNTIME_PREFIX
from ..tenants.names import DIGITS, Tenant, digest_of, separates_names
from ..tenants.schemas import current_schema
from ..types import ScheduleStatus
from ..utils.formatting import first_names
from ..utils.validation import checked_text
from .runtime import Entry, read_entry, store_entry
from .statuses import schedule_names
from .store import schedules_store

SUFFIX = re.compile(rf"\.[0-9a-f]{{{DIGITS}}}\Z")

MAX_LISTED = 10

MAX_STEM = 127 - DIGITS
"""The most characters of a name that a suffix can follow."""


class Names:
    """The stored names, which the admin and a project without tenants use."""

    @property
    def declared(self) -> Mapping[str, Schedule]:
        return all_schedules()

    def reserve(self, connection: BaseDatabaseWrapper, new: Entry, *, now: int) -> str | None:
        """Reserve a stored name for a new schedule; return None if the caller has one already."""
        return new.name if schedules_store(connection).reserve_name(new.name, now=now) else None

    def stored(self, connection: BaseDatabaseWrapper, name: str) -> str:
        """Return the stored name of a schedule created at run time, whether or not it exists."""
        return name

    def listed(self, rows: QuerySet[Any], *, search: str = "", after: str = "") -> Iterator[str]:
        """Yield stored names, in the order of the shown ones."""
        return schedule_names(rows, search=search, after=after)

    def plain(self, stored: str) -> str:
        return stored

    def shown(self, status: ScheduleStatus) -> ScheduleStatus:
        name = self.plain(status.name)
        why = replace(status.explanation, facts={**status.explanation.facts, "schedule": name})
        return replace(status, name=name, explanation=why)


class OutsideTenants(Names):
    """The names of code without a tenant: the stored ones, unless several tenants share one."""

    def reserve(self, connection: BaseDatabaseWrapper, new: Entry, *, now: int) -> str | None:
        """Make a tenant's schedule give way, because this code has no suffix."""
        store = schedules_store(connection)
        taken = read_entry(new.name, store.lock_runtime_entry(new.name) or "")
        if taken and _scope_of(taken) and not (_scope_of(new) or SUFFIX.search(new.name)):
            moved = replace(taken, name=_with_suffix(new.name, digest_of(_scope_of(taken))))
            if store.reserve_name(moved.name, now=now):
                store.delete_index_rows(taken.name, due=taken.due)
                store_entry(connection, moved, due=taken.due or None, now=now)
                return new.name
        return super().reserve(connection, new, now=now)

    def stored(self, connection: BaseDatabaseWrapper, name: str) -> str:
        by_full_name = _of_tenants(connection, SUFFIX.sub("", name))
        if len(by_full_name) > 1 and name in by_full_name.values() and name not in by_full_name:
            first = sorted(by_full_name.items())[: MAX_LISTED + 1]
            choices = [_labeled(connection, *pair) for pair in first]
            raise ValueError(
                f"Several tenants have a schedule {name!r}. Select the tenant, or pass one of "
                f"these names: {first_names(choices, MAX_LISTED)}."
            )
        return by_full_name.get(name, name)


def _labeled(connection: BaseDatabaseWrapper, full_name: str, stored: str) -> str:
    entry = read_entry(stored, schedules_store(connection).runtime_entry(stored) or "")
    properties = entry.context.properties if entry and entry.context else {}
    return f"{full_name} of {dict(properties)!r}"


def _of_tenants(connection: BaseDatabaseWrapper, name: str) -> dict[str, str]:
    """Return the stored names of the tenants' schedules with this name, by name and suffix."""
    key, rows = RUNTIME_PREFIX + name, get_model("Schedule").unscoped.using(connection.alias)
    keys = rows.filter(key__range=(f"{key}.0", f"{key}.g")).values_list("key", flat=True)
    names = {name + k[len(key) :]: name + k[len(key) :] for k in keys if SUFFIX.match(k, len(key))}
    plain = read_entry(name, schedules_store(connection).runtime_entry(name) or "")
    if plain and (scope := _scope_of(plain)):
        names[f"{name}.{digest_of(scope)}"] = name
    return names


@dataclass(frozen=True)
class TenantNames(Names):
    """The names of a tenant. With django-tenants, `is_confined` hides all other schedules."""

    tenant: Tenant
    is_confined: bool

    @property
    def suffix(self) -> str:
        return f".{self.tenant.digest}"

    @property
    def declared(self) -> Mapping[str, Schedule]:
        return {} if self.is_confined else all_schedules()

    def reserve(self, connection: BaseDatabaseWrapper, new: Entry, *, now: int) -> str | None:
        store, name = schedules_store(connection), new.name
        may_be_plain = self._is_own(new.context) and not (
            name in all_schedules()
            or SUFFIX.search(name)
            or store.runtime_entry(name + self.suffix)
        )
        if may_be_plain and store.reserve_name(name, now=now):
            return name
        if self.stored(connection, name) == name:
            return None
        suffixed = replace(new, name=_with_suffix(name, self.tenant.digest))
        return super().reserve(connection, suffixed, now=now)

    def stored(self, connection: BaseDatabaseWrapper, name: str) -> str:
        store = schedules_store(connection)
        text = None if store.runtime_entry(name + self.suffix) else store.runtime_entry(name)
        if text and (self._owns(name, text) or (SUFFIX.search(name) and not self.is_confined)):
            return name
        return name + self.suffix

    def listed(self, rows: QuerySet[Any], *, search: str = "", after: str = "") -> Iterator[str]:
        search = checked_text(search, "search", min_length=0).lower()
        after = checked_text(after, "after", min_length=0)
        may_be_own = Q(key__endswith=self.suffix)
        for name, value in self.tenant.properties.items():
            may_be_own |= Q(value__contains=json.dumps({name: value})[1:-1])
        read = rows.filter(may_be_own, key__startswith=RUNTIME_PREFIX).values_list("key", "value")
        texts = {key.removeprefix(RUNTIME_PREFIX): text for key, text in read}
        names = {*self.declared, *(name for name in texts if self._owns(name, texts[name]))}
        for plain, name in sorted((self.plain(name), name) for name in names):
            if plain > after and search in plain.lower():
                yield name

    def plain(self, stored: str) -> str:
        return stored.removesuffix(self.suffix)

    def _owns(self, name: str, text: str) -> bool:
        entry = read_entry(name, text)
        return name.endswith(self.suffix) or self._is_own(entry.context if entry else None)

    def _is_own(self, context: SavedContext | None) -> bool:
        """Compare only the shared properties: the project may have added a middleware since."""
        own, saved = self.tenant.properties, context.properties if context else {}
        return {saved[key] == own[key] for key in own.keys() & saved.keys()} == {True}


def _scope_of(entry: Entry) -> str:
    return entry.context.key_suffix if entry.context else ""


def _with_suffix(name: str, digest: str) -> str:
    if len(name) > MAX_STEM:
        raise ValueError(
            f"Schedule {name!r} is a name that several tenants use, so it must have at most "
            f"{MAX_STEM} characters."
        )
    return f"{name}.{digest}"


def current_names() -> Names:
    """Return the caller's names. This runs the middleware, so call it outside a transaction."""
    if tenant := Tenant.current():
        return TenantNames(tenant, is_confined=current_schema() is not None)
    return OutsideTenants() if separates_names() else Names()

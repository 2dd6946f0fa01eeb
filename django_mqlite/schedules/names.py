"""The names of schedules inside a tenant.

A tenant's schedule is stored under its name, a dot and the tenant's digest. That is a valid name,
so workers need not know of tenants. Up to 0.9.0, only the schedule's context named its tenant.
"""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Q, QuerySet

from ..handlers.periodic import all_schedules
from ..recurrence import Schedule
from ..store.base.rules import RUNTIME_PREFIX
from ..tenants.names import DIGITS, Tenant
from ..tenants.schemas import current_schema
from ..types import ScheduleStatus
from ..utils.validation import NAME, checked_name, checked_text
from .runtime import read_entry
from .statuses import schedule_names
from .store import schedules_store


class Names:
    """The names of code without a tenant, and of operators: the stored ones."""

    @property
    def declared(self) -> Mapping[str, Schedule]:
        return all_schedules()

    def checked(self, name: str) -> str:
        """Return the name of a new schedule. Raises ValueError."""
        return checked_name(name, "schedule")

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

    def checked(self, name: str) -> str:
        if not NAME.fullmatch((name := super().checked(name)) + self.suffix):
            raise ValueError(
                f"Invalid schedule name {name!r}: inside a tenant, use at most "
                f"{128 - len(self.suffix)} characters"
            )
        return name

    def stored(self, connection: BaseDatabaseWrapper, name: str) -> str:
        is_stored_name = not self.is_confined and re.search(rf"\.[0-9a-f]{{{DIGITS}}}\Z", name)
        store = schedules_store(connection)
        if store.runtime_entry(name + self.suffix) is None and (text := store.runtime_entry(name)):
            return name if is_stored_name or self._owns(name, text) else name + self.suffix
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
        """Compare only the shared properties: the project may have added a middleware since."""
        if name.endswith(self.suffix):
            return True
        entry = read_entry(name, text)
        saved = entry.context.properties if entry and entry.context else {}
        own = self.tenant.properties
        return {saved[key] == own[key] for key in own.keys() & saved.keys()} == {True}


def current_names() -> Names:
    """Return the caller's names. This runs the middleware, so call it outside a transaction."""
    tenant = Tenant.current()
    return Names() if tenant is None else TenantNames(tenant, current_schema() is not None)

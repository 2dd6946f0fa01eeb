"""The results, groups, chords and marks of one schema of django-tenants.

An id is looked up under two names: with its owner's suffix, and plain. The plain name is that of a
random UUID, of the public schema's ids, and of everything that 0.9.0 has stored. A message has its
owner in its properties, and a row in the column `body`.
"""

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import batched
from typing import Any, NamedTuple, Self, cast

from django.db.models import Q, TextField, Value
from django.db.models.functions import Cast

from ..message import CELERY
from ..models import Message
from ..tenants.schemas import public_schema
from ..timing import epoch_ms
from .models import Record
from .owners import is_random, owner_in, stored_id, with_suffix
from .store import FORGET_MESSAGE, MAX_SEARCHED, Records

OWNED_KINDS = ("chord", "counted", "group", "result", "revoked", "value")

OF_TASKS = ("result", "revoked")
"""The kinds of rows whose name is also the correlation id of messages."""

BATCH_SIZE = 100


class Row(NamedTuple):
    name: str
    owner: str | None
    """None if 0.9.0 has stored the row."""
    value: str | None


class Call(NamedTuple):
    pk: int
    name: str
    owner: str
    state: str
    queue: str
    result: str | None


class Uses(NamedTuple):
    """The rows and the messages that have an id."""

    id: str
    rows: list[Row]
    calls: list[Call]

    def owners(self, name: str | None = None) -> set[str]:
        uses: list[Row | Call] = [*self.rows, *self.calls]
        return {use.owner for use in uses if use.owner and name in (None, use.name)}

    def calls_of(self, owner: str) -> list[Call]:
        return [call for call in self.calls if call.owner == owner]

    def rows_of(self, *owners: str) -> list[Row]:
        """Return the row with the suffix first, because it is the newer one.

        A row without an owner belongs to that of its messages, or to everyone if it has none.
        """
        has_unowned = self.owners(self.id) <= {*owners}
        rows = [row for row in self.rows if (row.owner in owners if row.owner else has_unowned)]
        return sorted(rows, key=lambda row: row.name == self.id)


class TenantRecords(Records):
    """The table as one owner sees it. Chords are counted under the name of chord_name()."""

    __slots__ = ()

    def get(self, kind: str, name: str) -> str | None:
        if kind not in OWNED_KINDS:
            return super().get(kind, name)
        rows = self._own_rows(kind, name, with_values=True)
        return rows[0].value if rows else None

    def put(self, kind: str, name: str, value: str, keep_ms: int, state: str | None = None) -> None:
        """Store a row. The public schema can revoke a tenant's task, or end it by its UUID."""
        is_for_holder = kind == "revoked" or (kind == "result" and is_random(name))
        records = self._as_holder("result", name) if is_for_holder else self
        Records.put(records, kind, records.free_name(kind, name), value, keep_ms, state)

    def delete(self, kind: str, name: str) -> None:
        if kind not in OWNED_KINDS:
            super().delete(kind, name)
            return
        for row in self._own_rows(kind, name):
            super().delete(kind, row.name)

    def messages(self, task_id: str) -> list[tuple[Any, ...]]:
        return [(call.pk, call.state) for call in self.calls([task_id])[task_id]]

    def calls(self, task_ids: Iterable[str]) -> dict[str, list[Call]]:
        """Return the messages of each task."""
        return {uses.id: uses.calls_of(owner) for owner, uses in self._read("result", task_ids)}

    def results(self, task_ids: Sequence[str]) -> dict[str, str]:
        results = {}
        for owner, uses in self._read("result", task_ids, with_values=True):
            calls = sorted(uses.calls_of(owner), reverse=True)
            is_new = any(call.name != uses.id for call in calls)  # so no row of 0.9.0 is about it
            rows = [row for row in uses.rows_of(owner) if row.owner or not is_new]
            if value := next(
                filter(None, [c.result for c in calls] + [r.value for r in rows]), None
            ):
                results[uses.id] = value
        return results

    def forget(self, task_id: str) -> None:
        ((owner, uses),) = self._read("result", [task_id])
        for call in uses.calls_of(owner):
            FORGET_MESSAGE.run(self.connection, id=call.pk)
        for row in uses.rows_of(owner):
            super().delete("result", row.name)

    def has_predecessor(self, task_id: str) -> bool | None:
        if self._is_public:
            return super().has_predecessor(task_id)
        owners, is_complete = self._owners_of_predecessors(task_id)
        return self.owner in owners or (False if is_complete else None)

    def open_chord(
        self, name: str, shape: str | None, keep_ms: int, total: int | None = None
    ) -> None:
        super().open_chord(self.free_name("chord", name), shape, keep_ms, total)

    def chord_name(self, group_id: str) -> str:
        """Fall back on the plain name, whoever owns it: a member may have changed its schema."""
        name = with_suffix(group_id, str(self.owner))
        return name if self._rows.filter(kind="chord", name=name).exists() else group_id

    def free_name(self, kind: str, id: str) -> str:
        """Return the name under which a row replaces that of no other owner."""
        if kind not in OWNED_KINDS:
            return id
        name = with_suffix(id, owner := str(self.owner))
        if (has_suffix := stored_id(id, owner) == name) and kind != "result":
            return name
        (uses,) = self._uses(kind, [id])
        if has_suffix and not any(call.name == id for call in uses.calls_of(owner)):
            return name  # the triggers look for the row of a message of 0.9.0 under the plain name
        holders = uses.owners(id)
        if kind == "revoked" and not self._is_public:  # a mark makes its task skip its delay
            holders |= self._owners_of_predecessors(id)[0]
        return name if uses.owners(name) or holders - {owner} else id

    @property
    def _is_public(self) -> bool:
        return self.owner == public_schema()

    @property
    def _using(self) -> str:
        return str(cast("Any", self.connection).alias)

    @property
    def _rows(self) -> Any:
        is_live = Q(expires_at__isnull=True) | Q(expires_at__gt=self.now)
        return Record.objects.using(self._using).filter(is_live, member="")

    def _own_rows(self, kind: str, id: str, *, with_values: bool = False) -> list[Row]:
        records = self._as_holder(kind, id) if kind == "group" else self
        (uses,) = records._uses(kind, [id], with_values=with_values)  # noqa: SLF001
        rows = uses.rows_of(str(records.owner))
        if kind == "revoked" and is_random(id):  # the task may have had no message and no owner yet
            rows += [row for row in uses.rows if row.owner == public_schema() and row not in rows]
        return rows

    def _as_holder(self, kind: str, id: str) -> Self:
        return self._replace(owner=self._holders(kind, [id])[id])

    def _holders(self, kind: str, ids: Sequence[str]) -> dict[str, str]:
        """Return the owner for whom each id is read. That can differ only in the public schema."""
        holders = dict.fromkeys(ids, str(self.owner))
        for uses in self._uses(kind, ids, of_all=True) if self._is_public else ():
            owners = uses.owners()
            if is_random(uses.id) and uses.calls and len(owners - {self.owner}) == 1:
                owners = {max(uses.calls).owner}  # a task that the public schema has passed on
            if kind in OF_TASKS and not (is_random(uses.id) or self.owner in owners):
                owners |= self._owners_of_predecessors(uses.id)[0]  # a link has no message yet
            if len(owners) == 1:
                holders[uses.id] = owners.pop()
        return holders

    def _read(
        self, kind: str, ids: Iterable[str], *, with_values: bool = False
    ) -> list[tuple[str, Uses]]:
        """Return the holder of each id with its uses."""
        read: list[tuple[str, Uses]] = []
        for batch in batched(ids, BATCH_SIZE, strict=False):
            holders = self._holders(kind, batch)
            for owner in set(holders.values()):
                own = [id for id, holder in holders.items() if holder == owner]
                records = self._replace(owner=owner)
                read += [(owner, u) for u in records._uses(kind, own, with_values=with_values)]  # noqa: SLF001
        return read

    def _uses(
        self, kind: str, ids: Sequence[str], *, with_values: bool = False, of_all: bool = False
    ) -> list[Uses]:
        """Read the rows first: a completion replaces one with the result in its message."""

        def is_named(column: str) -> Q:
            names = Q(**{f"{column}__in": [*ids, *(with_suffix(i, str(self.owner)) for i in ids)]})
            for id in ids if of_all else ():
                if not (kind in OF_TASKS and is_random(id)):  # "A" follows "@"
                    names |= Q(**{f"{column}__gt": f"{id}@", f"{column}__lt": f"{id}A"})
            return names

        value = "value" if with_values else Value(None, TextField())
        stored = self._rows.filter(is_named("name"), kind=kind).values_list("name", "body", value)
        rows = [Row(name, owner and bytes(owner).decode(), text) for name, owner, text in stored]
        calls = self._calls(is_named("correlation_id"), with_values) if kind in OF_TASKS else []
        return [Uses(id, _with_id(id, rows), _with_id(id, calls)) for id in ids]

    def _calls(self, is_named: Q, with_results: bool) -> list[Call]:
        messages = Message.unscoped.using(self._using).order_by()
        result = Cast("result", TextField()) if with_results else Value(None, TextField())
        stored = messages.filter(is_named, content_type=CELERY).values_list(
            "pk", "correlation_id", "properties", "state", "queue", result, "kept_until"
        )
        return [
            Call(pk, name, owner_in(props), state, queue, text if self._is_kept(until) else None)
            for pk, name, props, state, queue, text, until in stored
        ]

    def _is_kept(self, until: datetime | None) -> bool:
        return until is not None and epoch_ms(until) > self.now

    def _owners_of_predecessors(self, task_id: str) -> tuple[set[str], bool]:
        """Also return whether all unfinished messages were searched."""
        searched = self.search_predecessors(task_id)
        owners = {owner_in(json.loads(stored or "{}")) for position, stored in searched if position}
        return owners, len(searched) < MAX_SEARCHED


def _with_id[T: (Row, Call)](id: str, uses: list[T]) -> list[T]:
    return [use for use in uses if use.name in (id, use.owner and with_suffix(id, use.owner))]

"""The names of states: the stored ones, and those that the admin and the commands show."""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any

from django.core.exceptions import FieldError
from django.db.models import Q
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, In, IsNull
from django.db.models.sql import Query

from ...columns import built_by
from ...extensions.app_hooks import workflow_hooks
from ...message import CELERY_RETRY
from ...types import State
from ...utils.foreign_code import safe_repr

RETRYING, NOT_DUE, WAITING, BLOCKED = "retrying", "not_due", "waiting", "blocked"

SYNONYMS: Mapping[str, State] = {
    **{state.value: state for state in State},
    "ready": State.ACTIVE,
    "running": State.LOCKED,
    "successful": State.COMPLETED,
    "failed": State.DEAD_LETTERED,
    "dead": State.DEAD_LETTERED,
}
"""The names of whole stored states."""

PARTS: Mapping[str, tuple[State, ...]] = {
    RETRYING: (State.SCHEDULED,),
    NOT_DUE: (State.SCHEDULED,),
    WAITING: (State.DEFERRED, State.SCHEDULED),
    BLOCKED: (State.ACTIVE,),
}
"""The names that select only some messages of these stored states."""

LISTED_STATES = "ready, running, retrying, scheduled, waiting, blocked, completed, failed"


def state_name(name: object) -> str:
    """Return the stored state or the key of PARTS that a name means. Raises ValueError."""
    key = name.lower().replace("-", "_") if isinstance(name, str) else ""
    if key not in SYNONYMS and key not in PARTS:
        raise ValueError(
            f"state must be one of {LISTED_STATES}, not {safe_repr(name)}. "
            f"The other names are {NOT_DUE}, active, locked, deferred and dead_lettered."
        )
    return SYNONYMS.get(key, key)


def stored_states(name: object) -> tuple[State, ...]:
    """Return the stored states of the messages that a name selects. Raises ValueError."""
    return tuple(state for key in _keys([name]) for state in PARTS.get(key) or [State(key)])


def _keys(names: Iterable[object]) -> list[str]:
    keys: list[str] = []
    for name in names:
        keys.append(state_name(name))
        if isinstance(name, Enum) and name.value == "READY":  # Django's status of all that wait
            keys += [State.SCHEDULED, State.DEFERRED]
    return list(dict.fromkeys(keys))


def _condition(key: str) -> Q:
    """Return the condition for a key of state_name(). It is never NULL, so it can be negated."""
    # Celery's retry() sends a new message.
    is_retry = Q(delivery_count__gt=0) | Q(reply_to=CELERY_RETRY, reply_to__isnull=False)
    if key == RETRYING:
        return Q(state=State.SCHEDULED) & is_retry
    if key == NOT_DUE:
        return Q(state=State.SCHEDULED) & ~is_retry & ~workflow_hooks().runs_condition("event")
    if key == WAITING:
        # SQLite combines two indexes only if it can search each by its first column.
        deferred, scheduled = (Q(state=state, queue__gte="") for state in PARTS[WAITING])
        return deferred | scheduled & workflow_hooks().runs_condition("event")
    return Q(state=State.ACTIVE, blocked=True) if key == BLOCKED else Q(state=key)


def _select(lookup: Any, column: Any, value: Any) -> Any:
    if value is None or hasattr(value, "resolve_expression"):
        return lookup(column, value)
    keys = _keys(value if lookup is In else [value])
    if PARTS.keys().isdisjoint(keys):
        return Exact(column, keys[0]) if len(keys) == 1 else In(column, keys)
    if not isinstance(column, Col):
        raise FieldError(f"{value!r} depends on other columns: filter the messages themselves.")
    # The column may be that of a join, so the condition moves to its table.
    query = Query(column.target.model)
    condition = query.build_where(Q(*map(_condition, keys), _connector=Q.OR))
    if column.alias != query.base_table:
        condition = condition.relabeled_clone({query.base_table: column.alias})
    return Exact(condition, True)


LOOKUPS: Mapping[str, Any] = {
    "exact": built_by(_select, Exact),
    "iexact": built_by(_select, Exact),
    "in": built_by(_select, In),
    "isnull": IsNull,
}
"""The lookups of the field `state`. Others, such as `contains`, would see only the stored name."""

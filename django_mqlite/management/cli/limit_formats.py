"""Rates, pauses and the own limits of keys, as text and as JSON."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, Self

from django_mqlite import timing
from django_mqlite.limits import KeyLimits, KeyState, Pause, QueueLimits, Quota
from django_mqlite.models import Queue
from django_mqlite.timing import iso
from django_mqlite.utils.formatting import format_rates, format_time, printable


class Rules(NamedTuple):
    """The first pauses of a queue, and a page of its keys with their own limits."""

    pauses: Sequence[Pause] = ()
    has_more_pauses: bool = False
    keys: Sequence[KeyState] = ()
    next_key: str | None = None
    """The value of --after for the next page; None on the last one."""

    @classmethod
    def read(
        cls, using: str, name: str, limits: QueueLimits, *, limit: int, after: str = ""
    ) -> Self:
        """Return at most `limit` paused keys and groups, and as many keys. Raises QueueNotFound."""
        if not (limits.is_paused or (limits.keys and limits.keys.has_rules)):
            return cls()
        queues = Queue.objects.db_manager(using)
        pauses = queues.named(name).pauses(limit=limit + 1)
        scopes = list(dict.fromkeys(pause.scope for pause in pauses if pause.scope))
        keys = queues.configured_keys(name, after=after, limit=limit + 1)
        return cls(
            [pause for pause in pauses if pause.scope not in scopes[limit:]],
            len(scopes) > limit,
            keys[:limit],
            keys[limit - 1].key if len(keys) > limit else None,
        )

    @property
    def document(self) -> dict[str, Any]:
        return {
            "pauses": list(map(pause_document, self.pauses)),
            "more_pauses": self.has_more_pauses,
            "configured_keys": list(map(key_document, self.keys)),
            "next_key": self.next_key,
        }


def rate_use(quota: Quota) -> list[dict[str, Any]]:
    """Return each rate with what its last period has used and has left."""
    return [
        {"rate": str(w.rate), "of_cost": w.of_cost, "used": w.used, "left": w.left}
        for w in quota.windows
    ]


def pause_document(pause: Pause) -> dict[str, Any]:
    return {
        "scope": pause.scope.partition(":")[0] or "queue",
        "key": pause.key,
        "group": pause.group,
        "since": iso(pause.since),
        "until": iso(pause.until),
        "reason": pause.reason or None,
        "requested_by": pause.requested_by,
    }


def key_document(state: KeyState) -> dict[str, Any]:
    return {
        "key": state.key,
        "limits": key_options(state.limits),
        "own": key_options(state.own),
        "rate_use": rate_use(state.quota),
        "pauses": list(map(pause_document, state.pauses)),
    }


def key_options(limits: KeyLimits) -> dict[str, Any]:
    """Return the options of configure_key(), None for those that are not set."""
    return {
        "max_in_flight": limits.max_in_flight or None,
        "rate": str(limits.rates) or None,
        "cost_rate": str(limits.cost_rates) or None,
    }


def scope_text(key: str | None, group: str | None) -> str:
    """Return words such as `key customer-9`; "" for the whole queue."""
    if key is not None:
        return f"key {printable(key)}"
    return "" if group is None else f"group {printable(group)}"


def pause_text(pause: Pause) -> str:
    """Return a text such as `key a paused until 12:30:00 (in 10 min): unpaid`."""
    return f"{scope_text(pause.key, pause.group)} paused{pause_terms(pause)}".lstrip()


def pause_terms(pause: Pause) -> str:
    """Return the end and the cause, to follow the word "paused"; "" if it has neither."""
    end = f" until {format_time(pause.until, now=timing.now_ms())}" if pause.until else ""
    if pause.requested_by is not None:
        return f"{end} at the request of #{pause.requested_by}"
    return f"{end}: {printable(pause.reason)}" if pause.reason else end


def key_use(state: KeyState) -> Iterable[str]:
    """Return a text for the use of each rate of a key, and for each of its pauses."""
    return [*format_rates(state.quota), *(f"paused{pause_terms(p)}" for p in state.pauses)]


def own_limits_text(own: KeyLimits) -> str:
    """Return a text such as `max in flight 10; rate 9/s, 100/min`."""
    options = key_options(own).items()
    return "; ".join(f"{name.replace('_', ' ')} {value}" for name, value in options if value)

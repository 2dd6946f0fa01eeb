"""Explain why a message waits for its limit key."""

from collections.abc import Iterable, Mapping

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ....limits import KeyLimits, KeyState
from ....limits.choice import Candidate
from ....queue.lists.waiting import WaitingList
from ....store import for_connection
from ....store.base.rows import MessageStatus
from ....store.base.rules import COUNT_KEY_AHEAD_TO
from ....tenants.names import plain_name
from ....types import State
from ....utils.formatting import first_names, format_rates
from ...store.explain import explain_store
from ...store.key_usage import KeyStatus, key_usage_store
from .holds import RateWait, Reason, paused_groups, rate_wait, shown_name

MAX_NAMED = 10
"""The most messages in each list of an explanation."""


def key_reason(
    connection: BaseDatabaseWrapper,
    message: MessageStatus,
    limits: KeyLimits,
    lists: Mapping[int, WaitingList],
    *,
    now: int,
    quote_key: bool,
) -> Reason | None:
    """Return why a message waits for its limit key; None if it is the key's next.

    One that is neither active nor reserved can only wait for a rate that outlasts its delay.
    Without `quote_key` the key is hidden, because it may be made of the arguments of a task.
    """
    store, key = for_connection(connection), message.limit_key or ""
    state = store.key_rules.key_states(message.queue, [key], limits, now=now)[key]
    is_reserved = message.turn == -message.visible_at
    is_waiting = message.state == State.ACTIVE or (is_reserved and message.visible_at > now)
    leases, scheduled, ahead = KeyStatus({}, {}, [])
    if is_waiting:
        leases, scheduled, ahead = key_usage_store(connection).key_status(message)
    ahead = [] if message.id in scheduled else [*scheduled, *ahead]
    ahead = [id for id in ahead if id not in lists or lists[id] is not lists.get(message.id)]
    calls = {}
    if limits.has_rules or state.quota.cost_rates:
        calls = explain_store(connection).candidates([message.id, *ahead])
        groups = paused_groups(connection, message.queue, calls.values(), now=now)
        ahead = [id for id in ahead if id in calls and calls[id].group_id not in groups]
    own = calls.get(message.id) or Candidate(message.id, message.priority, key, 0)
    first, due_at = calls.get(ahead[0]) if ahead else None, 0 if is_waiting else message.visible_at
    wait, maximum = rate_wait(state.quota, own, first, due_at=due_at), state.limits.max_in_flight
    starts = [id for id in ahead if id not in lists or lists[id].first_id == id]
    if (wait or (scheduled and state.quota.is_set)) and not 0 < maximum <= len(leases):
        reason = _without_token(state, wait, scheduled, now)
    elif 0 < maximum <= len(leases) + len(starts):
        reason = _without_slot(leases, starts, state, now)
    elif ahead:
        reason = Reason("key_turn", _("waits for its turn within key %(key)s"), {}, {})
    else:
        return None
    text = reason.text
    if ahead:
        text += ngettext(
            "; %(before)s other of the key comes first",
            "; %(before)s others of the key come first",
            len(ahead),
        )
    before = f"{len(ahead)}{'+' if len(ahead) >= COUNT_KEY_AHEAD_TO else ''}"
    words = {"key": shown_name(key, quote=quote_key), "before": before}
    facts = {"limit_key": plain_name(key) if quote_key else None, "key_ahead": len(ahead)}
    return Reason(reason.code, text, reason.words | words, reason.facts | facts)


def _without_slot(leases: dict[int, int], ahead: list[int], state: KeyState, now: int) -> Reason:
    """Name the leases, and the messages that get the key's free slots."""
    maximum = state.limits.max_in_flight
    expired = [id for id, until in leases.items() if until <= now]
    next_ids = ahead[: max(0, maximum - len(leases))]
    text = _("waits for a slot of key %(key)s: %(in_flight)d of %(maximum)d in flight")
    if leases:
        text += " (%(holder_ids)s)"
    if state.own.max_in_flight:
        text += _("; the key has its own limit")
    if next_ids:
        text += _("; next: %(next_ids)s")
    if expired:
        text += _("; expired but not yet released: %(expired_ids)s; %(reaper)s")
    words = {
        "maximum": maximum,
        "holder_ids": _listed(leases),
        "next_ids": _listed(next_ids),
        "expired_ids": _listed(expired),
    }
    facts = {
        "max_in_flight_per_key": maximum,
        "own_limit": bool(state.own.max_in_flight),
        "in_flight": len(leases),
        "holders": [*leases][:MAX_NAMED],
        "expired": expired[:MAX_NAMED],
        "next": next_ids[:MAX_NAMED],
    }
    return Reason("max_in_flight_per_key", text, words, facts)


def _without_token(
    state: KeyState, wait: RateWait | None, scheduled: dict[int, int], now: int
) -> Reason:
    """State the rate, and name the messages that are scheduled for the key's next start."""
    quota = state.quota
    is_own = bool(state.own.cost_rates if wait and wait.of_cost else state.own.rates)
    text = _("waits for the limit of key %(key)s: %(limit)s")
    if is_own:
        text = _("waits for the own limit of key %(key)s: %(limit)s")
    if due := [id for id, at in scheduled.items() if at <= now]:
        text += _("; due but not yet ready: %(due_ids)s; %(reaper)s")
    facts = {
        "rate_per_key": str(quota.rates) or None,
        "cost_rate_per_key": str(quota.cost_rates) or None,
        "own_limit": is_own,
        "reached": [],
        "next_token_at": None,
        "next": [*scheduled][:MAX_NAMED],
        **(wait.facts if wait else {}),
    }
    limit = wait.text if wait else "; ".join(format_rates(quota))
    return Reason("rate_per_key", text, {"limit": limit, "due_ids": _listed(due)}, facts)


def _listed(ids: Iterable[int]) -> str:
    names = [f"#{id}" for id in ids]
    return first_names(names, MAX_NAMED)

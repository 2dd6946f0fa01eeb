"""Explain why a message waits for its limit key."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from ....limits import KeyLimits, Quota
from ....store import for_connection
from ....store.base.rows import MessageStatus
from ....store.base.rules import COUNT_KEY_AHEAD_TO
from ....tenants.names import plain_name
from ....timing import iso
from ....utils.formatting import first_names, format_rates, printable
from ...store.key_usage import key_usage_store
from ..privacy import hidden

MAX_NAMED = 10
"""The most messages in each list of an explanation."""


class Reason(NamedTuple):
    """The parts of an explanation. `text` is a format string over `words`, `facts` and `reaper`."""

    code: str
    text: str
    words: dict[str, Any]
    facts: dict[str, Any]


def key_reason(
    connection: BaseDatabaseWrapper,
    message: MessageStatus,
    limits: KeyLimits,
    *,
    now: int,
    quote_key: bool,
) -> Reason | None:
    """Return why a message that is due waits for its limit key; None if it is the key's next.

    Without `quote_key` the key is hidden, because it may be made of the arguments of a task.
    """
    store, key = for_connection(connection), message.limit_key or ""
    leases, scheduled, ahead = key_usage_store(connection).key_status(message)
    ahead = [] if message.id in scheduled else [*scheduled, *ahead]
    state = store.key_rules.key_states(message.queue, [key], limits, now=now)[key]
    limits, quota = state.limits, state.quota
    waits_for_rate = quota.is_set and (scheduled or not quota.tokens)
    if waits_for_rate and not 0 < limits.max_in_flight <= len(leases):
        reason = _without_token(quota, scheduled, now)
    elif 0 < limits.max_in_flight <= len(leases) + len(ahead):
        reason = _without_slot(leases, ahead, limits.max_in_flight, now)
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
    key = plain_name(key) or ""
    shown = f"“{printable(key)}”" if quote_key else hidden()
    before = f"{len(ahead)}{'+' if len(ahead) >= COUNT_KEY_AHEAD_TO else ''}"
    words = {"key": shown, "before": before}
    facts = {"limit_key": key if quote_key else None, "key_ahead": len(ahead)}
    return Reason(reason.code, text, reason.words | words, reason.facts | facts)


def _without_slot(leases: dict[int, int], ahead: list[int], maximum: int, now: int) -> Reason:
    """Name the leases, and the messages that get the key's free slots."""
    expired = [id for id, until in leases.items() if until <= now]
    next_ids = ahead[: max(0, maximum - len(leases))]
    text = _("waits for a slot of key %(key)s: %(in_flight)d of %(maximum)d in flight")
    if leases:
        text += " (%(holder_ids)s)"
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
        "in_flight": len(leases),
        "holders": [*leases][:MAX_NAMED],
        "expired": expired[:MAX_NAMED],
        "next": next_ids[:MAX_NAMED],
    }
    return Reason("max_in_flight_per_key", text, words, facts)


def _without_token(quota: Quota, scheduled: dict[int, int], now: int) -> Reason:
    """State the rate, and name the messages that are scheduled for the key's next token."""
    text = _("waits for the limit of key %(key)s: %(limit)s")
    due = [id for id, at in scheduled.items() if at <= now]
    if due:
        text += _("; due but not yet ready: %(due_ids)s; %(reaper)s")
    facts = {
        "rate_per_key": str(quota.rates),
        "next_token_at": None if quota.tokens else iso(quota.opens_at()),
        "next": [*scheduled][:MAX_NAMED],
    }
    words = {"limit": "; ".join(format_rates(quota)), "due_ids": _listed(due)}
    return Reason("rate_per_key", text, words, facts)


def _listed(ids: Iterable[int]) -> str:
    names = [f"#{id}" for id in ids]
    return first_names(names, MAX_NAMED)

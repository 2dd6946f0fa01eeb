"""Explain the pauses and the rates that hold a message back."""

from collections.abc import Iterable
from itertools import takewhile
from typing import Any, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _

from ....limits import KeyLimits, Pause, QueueLimits, Quota
from ....limits.choice import Candidate, Choice
from ....limits.pauses import end_of, scope_of
from ....queue.lists.waiting import WaitingList
from ....store import for_connection
from ....store.base.rows import MessageStatus
from ....tenants.names import plain_name
from ....timing import iso
from ....utils.formatting import format_time, format_window, printable
from ...pace import reached_windows
from ...store.explain import explain_store
from ..privacy import hidden


class Reason(NamedTuple):
    """The parts of an explanation. `text` is a format string over `words`, `facts` and `reaper`."""

    code: str
    text: str
    words: dict[str, Any]
    facts: dict[str, Any]


def shown_name(name: str, *, quote: bool) -> str:
    """Return a stored key or group for a sentence. It may be made of the arguments of a task."""
    return f"“{printable(plain_name(name) or '')}”" if quote else hidden()


def pause_reason(
    connection: BaseDatabaseWrapper, message: MessageStatus, limits: QueueLimits, *, quote: bool
) -> Reason | None:
    """Name each pause of the message. The facts are those of the one that ends last."""
    scopes = [""] if message.paused else []
    if limits.keys and limits.keys.has_rules:
        scopes += filter(None, (scope_of(key=message.limit_key), scope_of(group=message.group_id)))
    stored = for_connection(connection).key_rules.pauses_of(message.queue, scopes, now=limits.at)
    pauses = [p for scope in scopes for p in stored.get(scope, ()) if p.holds_at(limits.at)]
    if message.paused and all(pause.scope for pause in pauses):
        pauses.insert(0, Pause(since=0))  # format 5 has only the column `paused`
    if not pauses:
        return None
    last = next(pause for pause in pauses if pause.until == end_of(pauses))
    texts = [_pause_text(pause, message.queue, now=limits.at, quote=quote) for pause in pauses]
    facts = {
        "scope": last.scope.partition(":")[0] or "queue",
        "until": iso(last.until),
        "reason": (last.reason or None) if quote else None,
        "requested_by": last.requested_by,
    }
    if last.key is not None:
        facts["limit_key"] = plain_name(last.key) if quote else None
    if last.group is not None:
        facts["group_id"] = plain_name(last.group) if quote else None
    return Reason("paused", "%(pauses)s", {"pauses": "; ".join(texts)}, facts)


def _pause_text(pause: Pause, queue: str, *, now: int, quote: bool) -> str:
    text, name = _("its queue %(queue)s is paused"), pause.key or pause.group or ""
    if pause.scope:
        text = _("its key %(key)s is paused") if pause.key else _("its group %(group)s is paused")
    if pause.until is not None:
        text += _(" until %(until)s")
    if pause.requested_by is not None:
        text += _(", as #%(id)d has requested")
    elif pause.reason:
        text += _(", reason: %(reason)s")
    return text % {
        "queue": queue,
        "key": shown_name(name, quote=quote),
        "group": shown_name(name, quote=quote),
        "until": pause.until and format_time(pause.until, now=now),
        "id": pause.requested_by,
        "reason": f"“{printable(pause.reason)}”" if quote else hidden(),
    }


def filling_reason(waiting: WaitingList | None, *, now: int) -> Reason | None:
    """Return the wait of a message's list for further calls."""
    if waiting is None or waiting.ready_at <= now:
        return None
    text = _("waits for its list to fill (%(calls)d of %(size)d), at most until %(until)s")
    facts = {"calls": len(waiting.rows), "size": waiting.rule.size, "until": iso(waiting.ready_at)}
    return Reason("list_filling", text, {"until": format_time(waiting.ready_at, now=now)}, facts)


def paused_groups(
    connection: BaseDatabaseWrapper, queue: str, calls: Iterable[Candidate], *, now: int
) -> set[str | None]:
    scopes = {scope_of(group=call.group_id) for call in calls if call.group_id is not None}
    stored = for_connection(connection).key_rules.pauses_of(queue, scopes, now=now)
    return {pause.group for pauses in stored.values() for pause in pauses if pause.holds_at(now)}


class RateWait(NamedTuple):
    """The `text` and the facts of the rates that hold back a call. `of_cost`: the last to open."""

    text: str
    of_cost: bool
    facts: dict[str, Any]


def rate_wait(
    quota: Quota, own: Candidate, first: Candidate | None = None, *, due_at: int = 0
) -> RateWait | None:
    """Return the wait of the call `own` after `due_at`. It cannot overtake the call `first`."""
    facts: dict[str, Any] = {"cost": own.cost, "behind": None} if quota.cost_rates else {}
    if exceeded := [str(rate) for rate in quota.cost_rates if own.cost > rate.count]:
        text = _("its cost of %(cost)d is above the cost rate %(rate)s, so it will fail")
        text %= {"cost": own.cost, "rate": exceeded[0]}
        return RateWait(text, True, facts | {"reached": exceeded, "next_token_at": None})
    is_behind = first is not None and own.cost < first.cost <= quota.max_cost
    call = first if first and is_behind else own
    if not (reached := reached_windows(quota, call.cost, at=due_at)):
        return None
    text = "; ".join(format_window(quota, window, cost=call.cost) for window in reached)
    if left := [window.left for window in reached if window.of_cost]:
        clause = _("; it costs %(cost)d, and %(left)d is left")
        if is_behind:
            clause += _(", but #%(first)d comes first and costs %(first_cost)d")
            facts["behind"] = call.id
        words = {"cost": own.cost, "left": min(left), "first": call.id, "first_cost": call.cost}
        text += clause % words
    last = max(reached, key=reached.__getitem__)
    facts |= {"reached": [str(w.rate) for w in reached], "next_token_at": iso(reached[last])}
    return RateWait(text, last.of_cost, facts)


def queue_rate_reason(
    connection: BaseDatabaseWrapper, message: MessageStatus, limits: QueueLimits
) -> Reason | None:
    """Return the rates of the queue that hold the message back once it is due."""
    if not limits.quota.is_set:
        return None
    own, first = Candidate(message.id, message.priority, None, 0), None
    if limits.quota.cost_rates:
        own = explain_store(connection).candidates([message.id]).get(message.id, own)
        first = _first_ahead(connection, message.queue, own, limits)
    if (wait := rate_wait(limits.quota, own, first, due_at=message.visible_at)) is None:
        return None
    text = _("waits for the limit of queue %(queue)s: %(limit)s")
    words, facts = {"limit": wait.text}, limits.facts | wait.facts
    if wait.of_cost:
        return Reason("cost_rate", text, words, facts)
    return Reason("rate", text, words, facts)


def _first_ahead(
    connection: BaseDatabaseWrapper, queue: str, own: Candidate, limits: QueueLimits
) -> Candidate | None:
    """Return the first message before `own` that only the limits of the queue can hold back."""
    now, keys = limits.at, limits.keys or KeyLimits()
    front = explain_store(connection).front(queue, takes_turns=bool(limits.keys), now=now)
    front = [*takewhile(lambda call: call.id != own.id and call.priority >= own.priority, front)]
    names = {call.limit_key for call in front if call.limit_key is not None}
    states = for_connection(connection).key_rules.key_states(queue, names, keys, now=now)
    groups = paused_groups(connection, queue, front, now=now) if keys.has_rules else set()
    choice = Choice(Quota(at=now), states, groups)
    choice.consider(front, 1)
    return next(iter(choice.chosen), None)

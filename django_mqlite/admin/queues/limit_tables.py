"""The tables of a queue's page about its pauses, its busiest keys and their own limits."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from django.core.exceptions import BadRequest
from django.utils.crypto import salted_hmac
from django.utils.http import urlencode
from django.utils.translation import gettext

from ... import timing
from ...limits import KeyLimits, KeyState, Pause
from ...models import Queue
from ...queue.limits.pauses import pauses_of
from ...types import KeyStats
from ...utils.formatting import format_rates
from ..formatting import grouped, joined, linked
from ..marks import WARNING, mark
from ..overview.queue_table import pause_terms
from ..overview.situation import Urls
from .key_names import KeyNames

PAGE = 20
"""The keys with own limits on a page, and the paused keys and groups until the user wants more."""

MAX_PAUSES = 2_000


class KeyRow(NamedTuple):
    """A busy key or group. `query` selects it in a form, and is "" if its name is hidden."""

    name: str
    notes: str
    waiting: str
    in_flight: str
    query: str
    is_group: bool


class OwnLimitsRow(NamedTuple):
    """A key with its own limits; `query` is as in KeyRow."""

    name: str
    limits: str
    use: str
    query: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitTables:
    """The reader of the tables. `defaults` are the queue's limits per key."""

    queue: Queue
    defaults: KeyLimits
    names: KeyNames
    urls: Urls

    def context(self, busiest: Sequence[KeyStats], query: Mapping[str, str]) -> dict[str, Any]:
        """Return the rows, and the links to further ones. Raises QueueNotFound."""
        context = {"keys": list(map(self._key_row, busiest))}
        if self.queue.paused or self.defaults.has_rules:
            context |= self._pauses(MAX_PAUSES if query.get("pauses") == "all" else PAGE)
        if self.defaults.has_rules:
            # A user who may not see the keys could find them by trying positions.
            context |= self._own_limits(query.get("after", "") if self.names.are_shown else "")
        return context

    def _pauses(self, limit: int) -> dict[str, Any]:
        pauses, now = self.queue.pauses(limit=limit + 1), timing.now_ms()
        unlisted = list(dict.fromkeys(pause.scope for pause in pauses if pause.scope))[limit:]
        rows = [self._pause_row(pause, now) for pause in pauses if pause.scope not in unlisted]
        return {"pauses": rows, "more_pauses": bool(unlisted), "all_pauses": limit == MAX_PAUSES}

    def _pause_row(self, pause: Pause, now: int) -> tuple[str, str, str, str]:
        url = self._calls_url(pause.key, pause.group) if pause.scope else ""
        if pause.scope and not self.names.are_shown:
            pause = pause._replace(reason="")  # it may name the customer
        terms = joined(*pause_terms(pause, now, self.urls))
        return self.names.scope(pause.key, pause.group), url, terms, reference_of(pause)

    def _own_limits(self, after: str) -> dict[str, Any]:
        try:
            states = Queue.objects.configured_keys(self.queue.name, after=after, limit=PAGE + 1)
        except ValueError as error:
            raise BadRequest("invalid position") from error
        rows = [
            OwnLimitsRow(
                self.names.shown(state.key),
                own_limits_text(state.own),
                joined(*format_rates(state.quota), _paused(state.pauses)),
                self._query(key=state.key),
            )
            for state in states[:PAGE]
        ]
        has_more = len(states) > PAGE
        return {
            "own_limits": rows,
            "more_own_limits": has_more,
            "next_own_limits": has_more and self._query(after=states[PAGE - 1].key),
            "is_later_page": bool(after),
        }

    def _key_row(self, stats: KeyStats) -> KeyRow:
        if stats.is_group:
            name = linked(self.names.scope(None, stats.key), self._calls_url(None, stats.key))
            limit, notes, query = 1, self._group_notes(stats.key), self._query(group=stats.key)
        else:
            name, query = self.names.shown(stats.key), self._query(key=stats.key)
            limit, notes = self.defaults.max_in_flight, ""
            if self.defaults.has_rules:
                state = Queue.objects.key_state(self.queue.name, stats.key)
                limit, notes = state.limits.max_in_flight, _key_notes(state)
        in_flight = grouped(stats.in_flight)
        if limit:
            words = {"count": in_flight, "limit": grouped(limit)}
            in_flight = gettext("%(count)s of %(limit)s") % words
        return KeyRow(name, notes, grouped(stats.waiting), in_flight, query, stats.is_group)

    def _group_notes(self, group: str) -> str:
        if not self.defaults.has_rules:
            return ""
        return _paused(pauses_of(Queue.objects.database, self.queue.name, group=group))

    def _calls_url(self, key: str | None, group: str | None) -> str:
        filters = {"group": group or ""} if key is None else {"limit_key": key}
        is_shown = self.names.are_shown
        return self.urls.of_messages(queue=self.queue.name, **filters) if is_shown else ""

    def _query(self, **names: str) -> str:
        return urlencode(names) if self.names.are_shown else ""


def _paused(pauses: Sequence[Pause]) -> str:
    return mark(WARNING, gettext("paused")) if pauses else ""


def _key_notes(state: KeyState) -> str:
    own = own_limits_text(state.own)
    own = own and gettext("own limits: %(limits)s") % {"limits": own}
    return joined(_paused(state.pauses), own)


def own_limits_text(own: KeyLimits) -> str:
    """Return a text such as `up to 10 in flight · rate 9/s`; "" if the key has no own limit."""
    count = grouped(own.max_in_flight)
    texts = (
        own.max_in_flight and gettext("up to %(count)s in flight") % {"count": count},
        own.rates and gettext("rate %(rate)s") % {"rate": own.rates},
        own.cost_rates and gettext("cost rate %(rate)s") % {"rate": own.cost_rates},
    )
    return " · ".join(str(text) for text in texts if text)


def reference_of(pause: Pause) -> str:
    """Return the value by which a button names the scope of a pause without revealing it."""
    return salted_hmac(__name__, pause.scope, algorithm="sha256").hexdigest()

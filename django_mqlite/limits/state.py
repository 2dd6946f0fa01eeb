"""All limits of a queue or of one of its keys, with their use."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

from ..timing import iso
from .pauses import Pause
from .quota import NO_LIMIT, Quota
from .rates import NO_RATES, Rates


class KeyLimits(NamedTuple):
    """The limits for a limit key; `max_in_flight` 0 and empty rates mean that none is set."""

    max_in_flight: int = 0
    rates: Rates = NO_RATES
    cost_rates: Rates = NO_RATES
    fair: bool = False
    has_rules: bool = False
    """True if a key of the queue has its own limits, or a key or a group is paused."""

    @property
    def has_rates(self) -> bool:
        return bool(self.rates or self.cost_rates)

    @property
    def longest_period_ms(self) -> int:
        return max((rate.period_ms for rate in (*self.rates, *self.cost_rates)), default=0)

    def with_own(self, own: KeyLimits) -> Self:
        """Return these defaults, with the limits that a key has set instead."""
        return self._replace(
            max_in_flight=own.max_in_flight or self.max_in_flight,
            rates=own.rates or self.rates,
            cost_rates=own.cost_rates or self.cost_rates,
        )


class KeyState(NamedTuple):
    """A limit key with the `limits` that apply to it, those that are its `own`, and their use."""

    key: str
    limits: KeyLimits
    own: KeyLimits
    quota: Quota
    pauses: Sequence[Pause] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueLimits:
    """The limits of a queue and their use at the time `at`. Times are in epoch milliseconds.

    `max_in_flight` 0 means no limit. `in_flight` is the number of live leases and of discarded
    calls that still run, and `first_expiry` the time at which the first lease ends unless it is
    settled or renewed; without `max_in_flight` they are not counted. `quota` has the rates, and
    `next_cost` is the cost of the message that is next, if a cost rate may hold it back. `keys` is
    None unless the queue is fair, has a limit per key, or has a paused key or group.
    """

    at: int = 0
    max_in_flight: int = 0
    in_flight: int = 0
    first_expiry: int | None = None
    quota: Quota = Quota()  # noqa: RUF009 - a tuple
    next_cost: int = 0
    keys: KeyLimits | None = None
    is_paused: bool = False
    paused_until: int = 0
    next_resume_at: int = 0
    """The first end of a pause of the queue, its keys and its groups; 0 for none."""
    backfill_from: int = 0
    """The id from which older messages have yet to be put under their keys; 0 for none."""

    @property
    def is_set(self) -> bool:
        """True if the queue has a limit or is fair."""
        return self.max_in_flight > 0 or self.quota.is_set or self.keys is not None

    @property
    def limits_leases(self) -> bool:
        """True if the end of a lease may let another message start."""
        keys = self.keys
        return bool(self.max_in_flight or (keys and (keys.max_in_flight or keys.has_rules)))

    @property
    def free_leases(self) -> int:
        """The number of leases that `max_in_flight` allows now."""
        return max(0, self.max_in_flight - self.in_flight) if self.max_in_flight else NO_LIMIT

    @property
    def tokens(self) -> int:
        """The number of deliveries that the rates allow now, whatever they cost."""
        return self.quota.tokens

    @property
    def rates_open_at(self) -> int:
        """The time from which the rates allow the next message. It may be in the past.

        A message above the whole limit does not wait, because the next claim fails it.
        """
        return self.quota.opens_at(self.next_cost if self.next_cost <= self.quota.max_cost else 0)

    @property
    def room(self) -> int:
        """The most messages that can be claimed now, apart from limits per key and later costs."""
        return 0 if self.rates_open_at > self.at else min(self.free_leases, self.tokens)

    @property
    def facts(self) -> dict[str, Any]:
        """The limits and their use as JSON types, None for a limit that is not set.

        `next_token_at` is None while the rates allow the next message.
        """
        quota, keys, opens_at = self.quota, self.keys or KeyLimits(), self.rates_open_at
        return {
            "max_in_flight": self.max_in_flight or None,
            "in_flight": self.in_flight if self.max_in_flight else None,
            "rate": str(quota.rates) or None,
            "tokens": quota.tokens if quota.rates else None,
            "cost_rate": str(quota.cost_rates) or None,
            "cost_left": quota.cost_left if quota.cost_rates else None,
            "next_token_at": iso(opens_at) if opens_at > self.at else None,
            "max_in_flight_per_key": keys.max_in_flight or None,
            "rate_per_key": str(keys.rates) or None,
            "cost_rate_per_key": str(keys.cost_rates) or None,
            "fair": keys.fair or None,
        }

    @property
    def opens_at(self) -> int:
        """The earliest time for a claim unless a message is settled before; 0 for now.

        A quota that the clock has restarted needs a claim, which stores its new time.
        """
        if self.quota.is_restarted:
            return 0
        # Without an expiry ahead, the slots belong to late workers, which may still renew them.
        lease = 0 if self.free_leases else (self.first_expiry or self.at + 1_000)
        return max(lease, token if (token := self.rates_open_at) > self.at else 0)


UNLIMITED: Final = QueueLimits()

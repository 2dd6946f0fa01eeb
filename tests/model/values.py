"""The values of the reference model: options of a queue, and messages.

Times are epoch milliseconds, lengths milliseconds; 0 is "none".
"""

from dataclasses import dataclass, fields
from typing import NamedTuple

from django_mqlite.types import Lease

Rate = tuple[int, int]
"""Deliveries, and milliseconds."""


class Terse:
    """A repr without defaults, so that a failing example is readable."""

    def __repr__(self) -> str:
        values = [(f.name, getattr(self, f.name), f.default) for f in fields(self)]  # type: ignore[arg-type]
        text = ", ".join(f"{name}={value!r}" for name, value, default in values if value != default)
        return f"{type(self).__name__}({text})"


@dataclass(kw_only=True, repr=False)
class Options(Terse):
    """The options of a queue."""

    ordering_mode: str = "standard"
    lock_duration: int = 30_000
    max_attempts: int = 10
    backoff_base: int = 0
    backoff_max: int = 3_600_000
    default_ttl: int = 0
    fail_on_expire: bool = True
    dedup_window: int = 0
    retain_completed: int = 0
    failed_max_age: int = 0
    failed_max_count: int = 0
    failed_max_bytes: int = 0
    max_in_flight: int = 0
    rate: Rate | None = None
    max_in_flight_per_key: int = 0
    rate_per_key: Rate | None = None
    fair: bool = False
    paused: bool = False

    @property
    def takes_turns(self) -> bool:
        return bool(self.max_in_flight_per_key or self.rate_per_key or self.fair)


@dataclass(frozen=True, kw_only=True, repr=False)
class New(Terse):
    """A message before it is stored; None means not given."""

    body: bytes = b""
    group: str | None = None
    priority: int = 0
    delay: int | None = None
    ttl: int | None = None
    bound: int | None = None
    message_id: str | None = None
    subject: str | None = None
    unique: str | None = None
    limit_key: str | None = None
    debounce: int | None = None
    debounce_max: int | None = None


@dataclass(frozen=True, kw_only=True, repr=False)
class Filter(Terse):
    """The conditions of a query set; None means not given."""

    queue: str | None = None
    state: str | None = None
    group: str | None = None
    limit_key: str | None = None
    age: int | None = None
    """The minimum time since a message has finished."""
    indexes: list[int] | None = None
    """The messages that are given by id, as World.ids() takes them."""


class Key(NamedTuple):
    """The messages that share turns: those of a limit key, of a group, or with neither."""

    queue: str
    limit_key: str | None
    group: str | None


@dataclass(kw_only=True)
class Record:
    """A message."""

    id: int
    queue: str
    new: New
    priority: int
    visible_at: int
    state: str = "active"
    expires_at: int = 0
    locked_until: int = 0
    token: str | None = None
    deliveries: int = 0
    handled: bool = False  # delivered or redriven: no mere schedule any more
    has_own_time: bool = False  # of a dead letter: it was scheduled, and not for a token
    ignored_limit: bool = False  # activated or claimed while deferred: perhaps at its limit
    finished_at: int = 0
    uncounted: int = 0
    progress: float | None = None
    reason: str | None = None
    description: str | None = None
    ready_since: int = 0  # the order in which messages became claimable
    awaits_token: bool = False
    predates_turns: bool = False  # stored before the queue's options, and not delivered since
    debounced_until: float = 0
    series: tuple | None = None  # rule 27.12
    latest_of: tuple | None = None  # the queue of the enqueue, and the series
    is_superseded: bool = False

    @property
    def key(self) -> Key:
        return Key(
            self.queue, self.new.limit_key, None if self.new.limit_key else self.ordering_group
        )

    @property
    def ordering_group(self) -> str | None:
        return self.new.group or (str(self.series) if self.series else None)

    @property
    def lease(self) -> Lease:
        return Lease(queue=self.queue, id=self.id, lock_token=self.token or "")

"""The rows and values that the functions of every store take and return."""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from ...types import Lease
from ...utils.validation import MAX_INTEGER
from .rules import LARGE_BYTES


class MessageRow(NamedTuple):
    """A row of `mqlite_messages`, in the column order of every statement that returns messages."""

    id: int
    queue: str
    state: str
    priority: int = 0
    line: str | None = None
    blocked: int = 0
    visible_at: int = 0
    enqueued_at: int = 0
    expires_at: int = 0
    locked_at: int = 0
    locked_until: int = 0
    lock_token: str | None = None
    locked_by: str | None = None
    delivery_count: int = 0
    max_delivery_count: int = 0
    message_id: str | None = None
    unique_key: str | None = None
    correlation_id: str | None = None
    reply_to: str | None = None
    group_id: str | None = None
    subject: str | None = None
    content_type: str | None = None
    properties: str | None = None
    body: bytes = b""
    errors: str | None = None
    result: str | None = None
    finished_at: int = 0
    dead_letter_reason: str | None = None
    dead_letter_description: str | None = None
    limit_key: str | None = None

    @property
    def lease(self) -> Lease:
        return Lease(self.queue, self.id, self.lock_token or "")


def ends_with_large(rows: Sequence[MessageRow]) -> bool:
    """Return whether a large message has ended the statement that claimed these rows."""
    return bool(rows) and len(rows[-1].body) > LARGE_BYTES


def in_claim_order(rows: Iterable[tuple[Any, ...]]) -> list[MessageRow]:
    """Sort the rows by priority, then id. RETURNING has no order."""
    by_id = sorted(map(MessageRow._make, rows))
    return sorted(by_id, key=attrgetter("priority"), reverse=True)


class Stored(NamedTuple):
    """A stored message. `line` is None if the message is not part of a group."""

    id: int
    state: str
    line: str | None
    enqueued_at: int
    expires_at: int
    is_awaited: bool = True
    """False if no process is waiting for a notification."""


class SenderRules(NamedTuple):
    """The options of a queue that decide how its messages are stored."""

    has_window: bool
    takes_turns: bool


class HeldRow(NamedTuple):
    """The facts about a message under a lease that its signals and its next delivery need."""

    id: int
    queue: str
    lock_token: str
    line: str | None
    message_id: str | None
    subject: str | None
    content_type: str | None
    delivery_count: int
    locked_by: str | None
    locked_at: int
    limit_key: str | None
    cost: int
    in_flight_limited: int


class SettleResult(NamedTuple):
    """A message's new state; `repeated` is True if the same request succeeded before."""

    state: str
    visible_at: int = 0
    dead_letter_reason: str | None = None
    repeated: bool = False


class Released(NamedTuple):
    """A message whose lease or time to live has ended, and its new state."""

    queue: str
    id: int
    message_id: str | None
    state: str
    delivery_count: int
    content_type: str | None
    subject: str | None
    visible_at: int


class LateLease(NamedTuple):
    """A worker's lease that is past its deadline. `is_in_use`: a transaction holds its row."""

    lease: Lease
    locked_until: int
    lock_duration_ms: int
    is_in_use: bool


class CancellationLease(NamedTuple):
    """The remainder of a worker's lease after a discard: see store/cancellation_leases.py.

    `until` is its deadline, and `followers` has the ids of the messages that its end recalls.
    """

    queue: str
    lock_token: str
    until: int
    id: int = 0
    worker: str | None = None
    line: str | None = None
    unique_key: str | None = None
    limit_key: str | None = None
    lock_duration_ms: int = 0
    discarded_at: int = 0
    followers: Sequence[int] = ()

    @property
    def lease(self) -> Lease:
        return Lease(self.queue, self.id, self.lock_token)


class NextEvents(NamedTuple):
    """The times of the next sweep and of the next tick; `took_ms` is the server's search time."""

    sweep_at: int | None
    tick_at: int | None
    took_ms: int = 0
    may_have_work: bool = True
    """False if no message is waiting, and no sweep of an optional app has work."""
    workers: str | None = None
    """A digest of the names of the registered workers, if the search has read them."""


class MessageStatus(NamedTuple):
    """The columns of a message and of its queue that decide when the message runs.

    `max_delivery_count` is the message's own limit or the queue's. The error is that of the last
    failed delivery; `has_failed` is also true for a redriven message. `has_workflow_role` is true
    if the properties mention WORKFLOW_ROLE. `debounce_until` is 0 once the message has lost its
    unique key.
    """

    id: int
    queue: str
    state: str
    priority: int
    line: str | None
    blocked: int
    group_id: str | None
    visible_at: int
    enqueued_at: int
    expires_at: int
    locked_until: int
    locked_by: str | None
    delivery_count: int
    max_delivery_count: int
    finished_at: int
    dead_letter_reason: str | None
    dead_letter_description: str | None
    has_failed: int
    error_class: str | None
    error_message: str | None
    paused: int
    dead_letter_on_expire: int
    kept_until: int
    uncounted_retries: int
    has_workflow_role: int
    limit_key: str | None
    turn: int | None
    debounce_until: int
    content_type: str | None = None
    reply_to: str | None = None
    subject: str | None = None
    unique_key: str | None = None


class Bounds(NamedTuple):
    """The limits of a queue for its dead letters: 0 means the setting's, -1 means no limit."""

    queue: str
    max_age_ms: int
    max_count: int
    max_bytes: int


class Finish(NamedTuple):
    """A position in the order in which messages finished; the default is after all of them."""

    at: int = MAX_INTEGER
    id: int = MAX_INTEGER


class FileFacts(NamedTuple):
    """Facts reported by SQLite; `auto_vacuum` 2 means incremental, `synchronous` 0 means OFF."""

    page_size: int
    page_count: int
    free_pages: int
    auto_vacuum: int
    journal_mode: str
    synchronous: int
    sqlite_version: str
    sqlite_source: str


class OrderingGroup(NamedTuple):
    """The queue and the name of an ordering group; the default is before all groups."""

    queue: str = ""
    line: str = ""


class Fact(NamedTuple):
    """A fact about an object of the schema: a column, a constraint, the text of a trigger."""

    object: str
    text: str


class ServerFacts(NamedTuple):
    """Facts reported by PostgreSQL; sizes in bytes, ages in seconds.

    The rows are those of the messages' table, as its statistics estimate them. `vacuumed_at` is in
    epoch milliseconds, None if it was never vacuumed. `oldest_transaction` is the age of the oldest
    one that keeps vacuum from removing rows, 0 without one.
    """

    version: str
    database: str
    database_size: int
    queue_size: int
    live_rows: int
    dead_rows: int
    vacuumed_at: int | None
    autovacuum: bool
    oldest_transaction: int
    connections: int
    max_connections: int
    isolation: str
    fsync: bool
    synchronous_commit: str
    is_neon: bool
    limited_by: str | None
    """The "role" or the "database", whichever is closer to its CONNECTION LIMIT."""
    connection_limit: int | None
    limited_connections: int

"""The operations of a store, by subject, with the Python and the SQL that both databases share.

A subject declares the statements and the methods that each database supplies. It is a protocol, so
mypy refuses a store that lacks one of them or gives it another signature.

A method performs one complete operation. The verbs choose the transaction and the time.
"""

from typing import Protocol

from ..base.statement import Connection
from ..claim.common import Claim
from ..dead_letters.common import DeadLetters
from ..enqueue.common import Enqueue
from ..find.common import Find
from ..leases.common import Leases
from ..queues.common import Queues
from ..settle.common import Settle
from ..turns.common import Turns
from .access_keys import AccessKeys
from .activate import Activate
from .calls import Calls
from .debounce import Debounce
from .deletion import Deletion
from .discard import Discard
from .duplicates import Duplicates
from .explain import Explain
from .health import Health
from .holds import Holds
from .key_usage import KeyUsage
from .limits import Limits
from .lines import Lines
from .references import References
from .retention import Retention
from .round_trip import RoundTrip
from .schedules import Schedules
from .schema import Schema
from .storage import Storage
from .sweeps import Sweeps
from .topics import Topics
from .workers import Workers


class Store(Protocol):
    """The queue's tables, on one connection."""

    connection: Connection

    activate: Activate
    calls: Calls
    claim: Claim
    dead_letters: DeadLetters
    debounce: Debounce
    deletion: Deletion
    discard: Discard
    duplicates: Duplicates
    enqueue: Enqueue
    round_trip: RoundTrip | None
    explain: Explain
    find: Find
    health: Health
    holds: Holds
    key_usage: KeyUsage
    access_keys: AccessKeys
    leases: Leases
    limits: Limits
    lines: Lines
    queues: Queues
    references: References
    retention: Retention
    schedules: Schedules
    schema: Schema
    settle: Settle
    storage: Storage
    sweeps: Sweeps
    topics: Topics
    turns: Turns
    workers: Workers


class PartOfStore:
    """The base of a database's subjects. It supplies the other subjects that shared code uses."""

    def __init__(self, store: Store) -> None:
        self.store, self.connection = store, store.connection

    @property
    def holds(self) -> Holds:
        return self.store.holds

    @property
    def key_usage(self) -> KeyUsage:
        return self.store.key_usage

    @property
    def limits(self) -> Limits:
        return self.store.limits

    @property
    def lines(self) -> Lines:
        return self.store.lines

    @property
    def queues(self) -> Queues:
        return self.store.queues

    @property
    def turns(self) -> Turns:
        return self.store.turns

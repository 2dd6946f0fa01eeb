"""The store of each database: one object for each subject.

A subject declares the statements and the methods that each database supplies. It is a protocol, so
mypy refuses a store that lacks one of them or gives it another signature.
"""

from typing import Protocol

from .base.statement import Connection
from .cancellation_leases import Cancellations, PostgreSQLCancellations, SQLiteCancellations
from .claim.common import Claim
from .claim.postgresql import PostgreSQLClaim
from .claim.sqlite import SQLiteClaim
from .database.references import PostgreSQLReferences, References, SQLiteReferences
from .database.schema import PostgreSQLSchema, Schema, SQLiteSchema
from .database.storage import PostgreSQLStorage, SQLiteStorage, Storage
from .debounce import Debounce, PostgreSQLDebounce, SQLiteDebounce
from .duplicates import Duplicates, PostgreSQLDuplicates, SQLiteDuplicates
from .enqueue.common import Enqueue
from .enqueue.postgresql import PostgreSQLEnqueue
from .enqueue.sqlite import SQLiteEnqueue
from .leases.common import Leases
from .leases.postgresql import PostgreSQLLeases
from .leases.sqlite import SQLiteLeases
from .limits import Limits, PostgreSQLLimits, SQLiteLimits
from .lookup import Lookup, PostgreSQLLookup, SQLiteLookup
from .ordering_groups import Groups, PostgreSQLGroups, SQLiteGroups
from .queues import PostgreSQLQueues, Queues, SQLiteQueues
from .retention import PostgreSQLRetention, Retention, SQLiteRetention
from .round_trip import PostgreSQLRoundTrip, RoundTrip
from .settle.common import Settle
from .settle.postgresql import PostgreSQLSettle
from .settle.sqlite import SQLiteSettle
from .sweeps import PostgreSQLSweeps, SQLiteSweeps, Sweeps
from .turns.common import Turns
from .turns.postgresql import PostgreSQLTurns
from .turns.sqlite import SQLiteTurns
from .workers import PostgreSQLWorkers, SQLiteWorkers, Workers


class Store(Protocol):
    """The queue's tables, on one connection."""

    connection: Connection

    claim: Claim
    debounce: Debounce
    duplicates: Duplicates
    enqueue: Enqueue
    cancellations: Cancellations
    leases: Leases
    limits: Limits
    groups: Groups
    lookup: Lookup
    queues: Queues
    references: References
    retention: Retention
    round_trip: RoundTrip | None
    schema: Schema
    settle: Settle
    storage: Storage
    sweeps: Sweeps
    turns: Turns
    workers: Workers


class SQLiteStore(Store):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.duplicates = SQLiteDuplicates(connection)
        self.cancellations = SQLiteCancellations(connection)
        self.leases = SQLiteLeases(connection)
        self.groups = SQLiteGroups(connection)
        self.lookup = SQLiteLookup(connection)
        self.references = SQLiteReferences(connection)
        self.retention = SQLiteRetention(connection)
        self.schema = SQLiteSchema(connection)
        self.storage = SQLiteStorage(connection)
        self.turns = SQLiteTurns(connection)
        self.workers = SQLiteWorkers(connection)

        self.queues = SQLiteQueues(connection)
        self.limits = SQLiteLimits(connection)
        self.claim = SQLiteClaim(connection, self.limits, self.turns)
        self.debounce = SQLiteDebounce(connection, self.groups)
        self.enqueue = SQLiteEnqueue(connection, self.queues)
        self.sweeps = SQLiteSweeps(connection, self.retention)
        self.settle = SQLiteSettle(connection, self.leases)
        self.round_trip = None


class PostgreSQLStore(Store):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.duplicates = PostgreSQLDuplicates(connection)
        self.cancellations = PostgreSQLCancellations(connection)
        self.leases = PostgreSQLLeases(connection)
        self.groups = PostgreSQLGroups(connection)
        self.lookup = PostgreSQLLookup(connection)
        self.references = PostgreSQLReferences(connection)
        self.retention = PostgreSQLRetention(connection)
        self.schema = PostgreSQLSchema(connection)
        self.storage = PostgreSQLStorage(connection)
        self.turns = PostgreSQLTurns(connection)
        self.workers = PostgreSQLWorkers(connection)

        self.queues = PostgreSQLQueues(connection)
        self.limits = PostgreSQLLimits(connection, self.queues.queue_exists)
        self.claim = PostgreSQLClaim(connection, self.limits, self.turns)
        self.debounce = PostgreSQLDebounce(connection, self.groups)
        self.enqueue = PostgreSQLEnqueue(connection, self.queues)
        self.sweeps = PostgreSQLSweeps(connection, self.retention)
        self.settle = PostgreSQLSettle(connection)
        self.round_trip = PostgreSQLRoundTrip(connection, self.claim)

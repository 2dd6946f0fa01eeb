"""The store of each database: one object for each subject.

A subject declares the statements and the methods that each database supplies. It is a protocol, so
mypy refuses a store that lacks one of them or gives it another signature.
"""

from typing import Protocol

from .access_keys import AccessKeys
from .activate import Activate, PostgreSQLActivate, SQLiteActivate
from .base.statement import Connection
from .calls import Calls, PostgreSQLCalls, SQLiteCalls
from .claim.common import Claim
from .claim.postgresql import PostgreSQLClaim
from .claim.sqlite import SQLiteClaim
from .database.references import PostgreSQLReferences, References, SQLiteReferences
from .database.schema import PostgreSQLSchema, Schema, SQLiteSchema
from .database.storage import PostgreSQLStorage, SQLiteStorage, Storage
from .dead_letters.common import DeadLetters
from .dead_letters.postgresql import PostgreSQLDeadLetters
from .dead_letters.sqlite import SQLiteDeadLetters
from .debounce import Debounce, PostgreSQLDebounce, SQLiteDebounce
from .deletion import Deletion, PostgreSQLDeletion, SQLiteDeletion
from .discard import Discard, PostgreSQLDiscard, SQLiteDiscard
from .duplicates import Duplicates, PostgreSQLDuplicates, SQLiteDuplicates
from .enqueue.common import Enqueue
from .enqueue.postgresql import PostgreSQLEnqueue
from .enqueue.sqlite import SQLiteEnqueue
from .explain import Explain, PostgreSQLExplain, SQLiteExplain
from .find.common import Find
from .find.postgresql import PostgreSQLFind
from .find.sqlite import SQLiteFind
from .health import Health, PostgreSQLHealth, SQLiteHealth
from .holds import Holds, PostgreSQLHolds, SQLiteHolds
from .key_usage import KeyUsage, PostgreSQLKeyUsage, SQLiteKeyUsage
from .leases.common import Leases
from .leases.postgresql import PostgreSQLLeases
from .leases.sqlite import SQLiteLeases
from .limits import Limits, PostgreSQLLimits, SQLiteLimits
from .lines import Lines, PostgreSQLLines, SQLiteLines
from .queues.common import Queues
from .queues.postgresql import PostgreSQLQueues
from .queues.sqlite import SQLiteQueues
from .retention import PostgreSQLRetention, Retention, SQLiteRetention
from .round_trip import PostgreSQLRoundTrip, RoundTrip
from .schedules import PostgreSQLSchedules, Schedules, SQLiteSchedules
from .settle.common import Settle
from .settle.postgresql import PostgreSQLSettle
from .settle.sqlite import SQLiteSettle
from .sweeps import PostgreSQLSweeps, SQLiteSweeps, Sweeps
from .topics import PostgreSQLTopics, SQLiteTopics, Topics
from .turns.common import Turns
from .turns.postgresql import PostgreSQLTurns
from .turns.sqlite import SQLiteTurns
from .workers import PostgreSQLWorkers, SQLiteWorkers, Workers


class Store(Protocol):
    """The queue's tables, on one connection."""

    connection: Connection

    access_keys: AccessKeys
    activate: Activate
    calls: Calls
    claim: Claim
    dead_letters: DeadLetters
    debounce: Debounce
    deletion: Deletion
    discard: Discard
    duplicates: Duplicates
    enqueue: Enqueue
    explain: Explain
    find: Find
    health: Health
    holds: Holds
    key_usage: KeyUsage
    leases: Leases
    limits: Limits
    lines: Lines
    queues: Queues
    references: References
    retention: Retention
    round_trip: RoundTrip | None
    schedules: Schedules
    schema: Schema
    settle: Settle
    storage: Storage
    sweeps: Sweeps
    topics: Topics
    turns: Turns
    workers: Workers


class SQLiteStore(Store):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.access_keys = AccessKeys(connection)
        self.activate = SQLiteActivate(connection)
        self.calls = SQLiteCalls(connection)
        self.dead_letters = SQLiteDeadLetters(connection)
        self.deletion = SQLiteDeletion(connection)
        self.duplicates = SQLiteDuplicates(connection)
        self.explain = SQLiteExplain(connection)
        self.find = SQLiteFind(connection)
        self.holds = SQLiteHolds(connection)
        self.leases = SQLiteLeases(connection)
        self.lines = SQLiteLines(connection)
        self.references = SQLiteReferences(connection)
        self.retention = SQLiteRetention(connection)
        self.schedules = SQLiteSchedules(connection)
        self.schema = SQLiteSchema(connection)
        self.storage = SQLiteStorage(connection)
        self.topics = SQLiteTopics(connection)
        self.turns = SQLiteTurns(connection)
        self.workers = SQLiteWorkers(connection)

        self.key_usage = SQLiteKeyUsage(connection, self.turns)
        self.queues = SQLiteQueues(connection, self.key_usage)
        self.limits = SQLiteLimits(connection)
        self.claim = SQLiteClaim(connection, self.limits, self.turns)
        self.debounce = SQLiteDebounce(connection, self.lines)
        self.discard = SQLiteDiscard(connection, self.holds)
        self.enqueue = SQLiteEnqueue(connection, self.queues)
        self.health = SQLiteHealth(connection, self.key_usage)
        self.sweeps = SQLiteSweeps(connection, self.retention)
        self.settle = SQLiteSettle(connection, self.leases)
        self.round_trip = None


class PostgreSQLStore(Store):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.access_keys = AccessKeys(connection)
        self.activate = PostgreSQLActivate(connection)
        self.calls = PostgreSQLCalls(connection)
        self.dead_letters = PostgreSQLDeadLetters(connection)
        self.deletion = PostgreSQLDeletion(connection)
        self.duplicates = PostgreSQLDuplicates(connection)
        self.explain = PostgreSQLExplain(connection)
        self.find = PostgreSQLFind(connection)
        self.holds = PostgreSQLHolds(connection)
        self.leases = PostgreSQLLeases(connection)
        self.lines = PostgreSQLLines(connection)
        self.references = PostgreSQLReferences(connection)
        self.retention = PostgreSQLRetention(connection)
        self.schedules = PostgreSQLSchedules(connection)
        self.schema = PostgreSQLSchema(connection)
        self.storage = PostgreSQLStorage(connection)
        self.topics = PostgreSQLTopics(connection)
        self.turns = PostgreSQLTurns(connection)
        self.workers = PostgreSQLWorkers(connection)

        self.key_usage = PostgreSQLKeyUsage(connection, self.turns)
        self.queues = PostgreSQLQueues(connection, self.key_usage)
        self.limits = PostgreSQLLimits(connection, self.queues.queue_exists)
        self.claim = PostgreSQLClaim(connection, self.limits, self.turns)
        self.debounce = PostgreSQLDebounce(connection, self.lines)
        self.discard = PostgreSQLDiscard(connection, self.holds)
        self.enqueue = PostgreSQLEnqueue(connection, self.queues)
        self.health = PostgreSQLHealth(connection, self.key_usage)
        self.sweeps = PostgreSQLSweeps(connection, self.retention)
        self.settle = PostgreSQLSettle(connection)
        self.round_trip = PostgreSQLRoundTrip(connection, self.claim)

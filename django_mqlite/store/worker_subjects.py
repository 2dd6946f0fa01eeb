"""The subjects that an enqueue does not need. A store imports them on first use."""

from typing import NamedTuple

from .attempt_logs import AttemptLogs, PostgreSQLAttemptLogs, SQLiteAttemptLogs
from .base.statement import Connection
from .cancellation_leases import Cancellations, PostgreSQLCancellations, SQLiteCancellations
from .claim.common import Claim
from .database.references import PostgreSQLReferences, References, SQLiteReferences
from .leases.common import Leases
from .leases.postgresql import PostgreSQLLeases
from .leases.sqlite import SQLiteLeases
from .mail_records import MailRecords, PostgreSQLMailRecords, SQLiteMailRecords
from .retention import PostgreSQLRetention, Retention, SQLiteRetention
from .round_trip import PostgreSQLRoundTrip, RoundTrip
from .settle.common import Settle
from .settle.postgresql import PostgreSQLSettle
from .settle.sqlite import SQLiteSettle
from .sweeps import PostgreSQLSweeps, SQLiteSweeps, Sweeps
from .workers import PostgreSQLWorkers, SQLiteWorkers, Workers


class WorkerSubjects(NamedTuple):
    cancellations: Cancellations
    leases: Leases
    logs: AttemptLogs
    mail_records: MailRecords
    references: References
    retention: Retention
    round_trip: RoundTrip | None
    settle: Settle
    sweeps: Sweeps
    workers: Workers


def on_sqlite(connection: Connection) -> WorkerSubjects:
    leases, retention = SQLiteLeases(connection), SQLiteRetention(connection)
    return WorkerSubjects(
        cancellations=SQLiteCancellations(connection),
        leases=leases,
        logs=SQLiteAttemptLogs(connection),
        mail_records=SQLiteMailRecords(connection),
        references=SQLiteReferences(connection),
        retention=retention,
        round_trip=None,
        settle=SQLiteSettle(connection, leases),
        sweeps=SQLiteSweeps(connection, retention),
        workers=SQLiteWorkers(connection),
    )


def on_postgresql(connection: Connection, claim: Claim) -> WorkerSubjects:
    leases, retention = PostgreSQLLeases(connection), PostgreSQLRetention(connection)
    return WorkerSubjects(
        cancellations=PostgreSQLCancellations(connection),
        leases=leases,
        logs=PostgreSQLAttemptLogs(connection),
        mail_records=PostgreSQLMailRecords(connection),
        references=PostgreSQLReferences(connection),
        retention=retention,
        round_trip=PostgreSQLRoundTrip(connection, claim),
        settle=PostgreSQLSettle(connection),
        sweeps=PostgreSQLSweeps(connection, retention),
        workers=PostgreSQLWorkers(connection),
    )

"""Transactions and retries on a stream, with the interface of sqlite3.Connection."""

import re
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, Self

from ..utils.backoff import doubled
from .errors import OutcomeUnknown, ServerUnavailable, TransactionLost, TransactionTooLarge
from .server import LibsqlServer, RequestFailure
from .stream import Stream, StreamReply
from .values import Json, Parameters, decode, decode_error, decode_rows, encode, encode_statement

type Row = tuple[Any, ...]

RETRY_FOR = 3.0
FIRST_PAUSE = 0.05
"""Seconds. The first retry is immediate, and the pause doubles with each further one."""

KEYWORD = re.compile(r"(?:[\s;]|--[^\n]*|/\*.*?\*/)*(\w+|.?)", re.DOTALL)
WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)
TO_SAVEPOINT = re.compile(r"ROLLBACK(\s+TRANSACTION)?\s+TO\b", re.IGNORECASE)
KINDS = {"END": "COMMIT", "RELEASE": "SAVEPOINT", "EXPLAIN": "SELECT", "VALUES": "SELECT"}
READS = ("SELECT", "PRAGMA")

FOREIGN_KEYS = re.compile(r"PRAGMA\s+foreign_keys\s*=", re.IGNORECASE)
DATA_VERSION = "PRAGMA data_version"
SKIPPED = "PRAGMA ignore_check_constraints"
"""Released migrations set it to tolerate damaged rows in old files. The server refuses it."""

TOOK_TOO_LONG = "it was open for more than 5 s while another writer was waiting"

MANY_REQUESTS = 20
"""A transaction with fewer requests times out only if its process has stalled."""

MAX_UNSENT = 500

NO_RESULT: Json = {"cols": [], "rows": [], "affected_row_count": 0}


class Cursor:
    """A cursor of the DB-API with SQLite's placeholders."""

    arraysize = 1

    def __init__(self, run: Callable[[str, Parameters], Json]) -> None:
        self.description: list[Row] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._run = run
        self._rows: Iterator[Row] = iter(())

    def execute(self, sql: str, parameters: Parameters = ()) -> Self:
        self.close()
        result = self._run(sql, parameters)
        self.description = [(column["name"], *[None] * 6) for column in result["cols"]] or None
        self.rowcount = result["affected_row_count"]
        if (rowid := result.get("last_insert_rowid")) is not None:
            self.lastrowid = int(rowid)
        self._rows = iter(decode_rows(result))
        return self

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> Self:
        self.rowcount = sum(self.execute(sql, row).rowcount for row in rows)
        return self

    def __iter__(self) -> Iterator[Row]:
        return self._rows

    def fetchone(self) -> Row | None:
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        return list(islice(self._rows, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        return list(self._rows)

    def close(self) -> None:
        self._rows = iter(())


class DjangoCursor(Cursor):
    """A cursor with Django's placeholders, `%s` and `%(name)s`."""

    def execute(self, sql: str, parameters: Parameters | None = None) -> Self:
        if isinstance(parameters, Mapping):
            sql %= {name: f":{name}" for name in parameters}
        elif parameters is not None:
            sql = "%".join(part.replace("%s", "?") for part in sql.split("%%"))
        return super().execute(sql, parameters or ())


def kind_of(sql: str) -> str:
    """Return the first keyword; "SELECT" for any query, and "SAVEPOINT" for any use of one."""
    match = KEYWORD.match(sql)
    keyword = match[1].upper() if match else ""
    if keyword == "WITH" and not WRITE.search(sql):
        return "SELECT"
    if keyword == "ROLLBACK" and TO_SAVEPOINT.search(sql):
        return "SAVEPOINT"
    return KINDS.get(keyword, keyword)


@dataclass(slots=True, kw_only=True)
class Transaction:
    """The state of one transaction. BEGIN creates it, and commit() or rollback() drops it."""

    unsent: list[Json]
    """The statements that wait for the next request: BEGIN, savepoints and postponed writes."""
    has_begun: bool = False
    """True once the server has run BEGIN. The transaction cannot move to a new stream then."""
    requests: int = 0
    lost_because: str | None = None

    def mark_sent(self) -> None:
        self.has_begun, self.unsent = True, []

    def loss_error(self, reason: str) -> TransactionLost:
        is_large = reason == TOOK_TOO_LONG and self.requests >= MANY_REQUESTS
        return TransactionTooLarge(reason) if is_large else TransactionLost(reason)


class Connection:
    """A connection that outlives its streams, except in a transaction.

    BEGIN and savepoints wait for the next statement. Once a transaction is lost, statements and
    commit() raise TransactionLost until rollback(): otherwise each would commit on its own.
    """

    def __init__(self, server: LibsqlServer, timeout: float) -> None:
        self.server = server
        self.timeout = timeout
        self.isolation_level: str | None = None
        self.closed = False
        self.before_statement: Callable[[], None] = lambda: None
        self._transaction: Transaction | None = None
        self._stream = Stream(server)
        self._foreign_keys = encode_statement("PRAGMA foreign_keys = ON")
        """The first statement of each new stream."""

    @property
    def in_transaction(self) -> bool:
        return self._transaction is not None

    @property
    def lost_because(self) -> str | None:
        return transaction.lost_because if (transaction := self._transaction) else None

    @property
    def _begun(self) -> Transaction | None:
        """The transaction, if the server has run its BEGIN."""
        transaction = self._transaction
        return transaction if transaction and transaction.has_begun else None

    def cursor(self) -> Cursor:
        return Cursor(self.run)

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        return self.cursor().execute(sql, parameters)

    def getlimit(self, category: int) -> int:
        """Return SQLite's default limit for columns or parameters, which Django asks for."""
        return 2_000 if category == sqlite3.SQLITE_LIMIT_COLUMN else 32_766

    def run(self, sql: str, parameters: Parameters) -> Json:
        """Run a statement, and return its result."""
        kind, statement = kind_of(sql), encode_statement(sql, parameters)
        if kind == "BEGIN":
            self._begin(sql)
        elif kind == "COMMIT":
            self.commit()
        elif kind == "ROLLBACK":
            self.rollback()
        elif kind and not sql.startswith(SKIPPED):
            return self._run(statement, kind)
        return NO_RESULT

    def postpone(self, sql: str, parameters: Parameters) -> Json:
        """Send a write with the transaction's next statement, which then raises its error."""
        transaction = self._begun
        if transaction is None or len(transaction.unsent) >= MAX_UNSENT:
            return self.run(sql, parameters)
        self._check_usable()
        transaction.unsent.append(encode_statement(sql, parameters))
        return NO_RESULT

    def wait_for_begin(self) -> int:
        """Send BEGIN if it is still unsent; return the server's time once it has taken effect."""
        if self._begun:
            return self.server.clock.now_ms()
        self._send(encode_statement("SELECT 1"), "BEGIN")
        return self._stream.server_time

    def commit(self) -> None:
        self._check_usable()
        if self._begun:
            self._send(encode_statement("COMMIT"), "COMMIT")
        self._transaction = None

    def rollback(self) -> None:
        """End the transaction. This cannot fail, because an abandoned stream never commits."""
        if self._begun:
            self._stream.close()
        self._transaction = None

    def close(self) -> None:
        self.closed = True
        if self._begun or self._stream.is_fresh:
            self._stream.close()

    def _begin(self, sql: str) -> None:
        if self.in_transaction:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        self._transaction = Transaction(unsent=[encode_statement(sql)])

    def _run(self, statement: Json, kind: str) -> Json:
        if not (self.in_transaction or self.isolation_level is None or kind in READS):
            self._begin("BEGIN IMMEDIATE")
        if kind == "SAVEPOINT":
            if self._transaction is None:
                raise sqlite3.NotSupportedError("on libSQL, a savepoint needs a transaction")
            # Even in a lost transaction: after an error here, atomic() would end without one.
            self._transaction.unsent.append(statement)
            return NO_RESULT
        self.before_statement()
        if self.in_transaction and kind not in ("SELECT", "INSERT"):
            self.wait_for_begin()  # such a statement may be too slow for the cursor of BEGIN
        result = self._send(statement, kind)
        if FOREIGN_KEYS.match(statement["sql"]) and not self.in_transaction:
            self._foreign_keys = statement
        elif statement["sql"] == DATA_VERSION:  # each stream counts from the same number
            result["rows"] = [[encode((self._stream.number << 32) + decode(result["rows"][0][0]))]]
        return result

    def _check_usable(self) -> None:
        if self.closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")
        if self._begun and not (self._stream.is_open or self.lost_because):
            self._lose("a request was interrupted or invalid, or the process has forked")
        if self.lost_because is not None:
            raise TransactionLost(self.lost_because)

    def _lose(self, reason: str) -> None:
        self._stream.close()
        if self._transaction:
            self._transaction.lost_because = reason

    def _send(self, statement: Json, kind: str) -> Json:
        """Send the statement, and again for as long as no attempt can have committed."""
        commits = kind == "COMMIT" or not (self.in_transaction or kind in READS)
        retries, pause, ends_at = 0, 0.0, None
        if self._transaction:
            self._transaction.requests += 1
        while True:
            self._check_usable()
            try:
                return self._attempt(statement, kind)
            except RequestFailure as failure:
                ends_at = ends_at or time.monotonic() + RETRY_FOR
                is_last = failure.is_final or time.monotonic() + pause > ends_at
                if error := self._error_after(failure, commits=commits, is_last=is_last):
                    self._lose(failure.reason)
                    raise error from None
            if not self._begun:
                self._stream.close()
            time.sleep(pause)
            retries, pause = retries + 1, doubled(retries, first=FIRST_PAUSE, longest=RETRY_FOR)

    def _error_after(
        self, failure: RequestFailure, *, commits: bool, is_last: bool
    ) -> Exception | None:
        """Return the error to raise, or None to try again."""
        if failure.may_have_run and commits:
            return OutcomeUnknown(failure.reason)
        if (transaction := self._begun) and (failure.may_have_run or failure.ends_stream):
            return transaction.loss_error(failure.reason)
        if is_last:
            text = f"The libSQL server at {self.server.address} is unavailable: {failure.reason}"
            return ServerUnavailable(text)
        return None

    def _attempt(self, statement: Json, kind: str) -> Json:
        """Send one request, in the way that the state of the transaction requires."""
        transaction = self._transaction
        may_be_large = kind == "SELECT" or (kind != "INSERT" and "RETURNING" in statement["sql"])
        if transaction is None:
            return self._result_of(self._request([statement], as_cursor=may_be_large))
        statements = [*transaction.unsent, statement]
        if transaction.has_begun:
            return self._result_of(self._request(statements, as_cursor=may_be_large))
        # BEGIN waits in a cursor, whose stream expires meanwhile. Otherwise each abandoned wait
        # would go on to hold the lock for 5 s, and cause more abandoned waits.
        reply = self._request(statements, as_cursor=True)
        if not self._stream.is_fresh:
            raise RequestFailure("the database is locked, or the first statement is too slow")
        return self._result_of(reply)

    def _request(self, statements: list[Json], *, as_cursor: bool) -> StreamReply:
        """Run the statements, on a new stream if this one has expired and has no transaction."""
        has_begun = self._begun is not None
        if not (has_begun or self._stream.is_fresh):
            self._stream = Stream(self.server)
            statements = [self._foreign_keys, *statements]
        return self._stream.run(
            statements, in_transaction=has_begun, as_cursor=as_cursor, timeout=self.timeout
        )

    def _result_of(self, reply: StreamReply) -> Json:
        """Return the result of the last statement, or raise the error of the one that failed."""
        code = reply.error.get("code") if reply.error else None
        if reply.left_out and (not reply.error or code == "TRANSACTION_TIMEOUT"):
            raise RequestFailure(TOOK_TOO_LONG, ends_stream=True)
        if reply.error and code == "BLOCKED":  # by an operator or a quota
            raise RequestFailure(reply.error["message"], is_final=True)
        if self._transaction:
            self._transaction.mark_sent()
        if reply.error is None:
            return reply.results[-1]
        error = decode_error(reply.error)
        # If an earlier statement has failed, its caller has already continued without an error.
        if reply.left_out > 1 or (self.in_transaction and not reply.is_in_transaction):
            self._lose(str(error))
        raise error

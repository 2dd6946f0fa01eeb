"""The database as a whole: its size and settings, its write lock, and the commits of others."""

from abc import abstractmethod
from typing import Protocol

from ..base.postgresql import PostgreSQL
from ..base.rows import FileFacts, ServerFacts
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..base.subject import Subject


class Storage(Subject, Protocol):
    ACQUIRE_WRITE_LOCK: Statement = Statement(
        "UPDATE mqlite_meta SET value = value WHERE key IS NULL"
    )

    def acquire_write_lock(self) -> None:
        """Write nothing, but fail in a database that is read-only, and wait for SQLite's lock.

        A transaction that began as DEFERRED fails at once if it has read and another writer has
        committed since. Only the owner of the transaction can retry it.
        """
        self.ACQUIRE_WRITE_LOCK.run(self.connection)

    @abstractmethod
    def facts(self) -> FileFacts | ServerFacts:
        """Return the current facts about the file, or about the server and the queue's tables."""

    @abstractmethod
    def oldest_transaction(self) -> int | None:
        """Return the seconds of the oldest transaction that vacuum waits for, 0 without one."""

    @abstractmethod
    def data_version(self) -> int:
        """Return a number that changes when another connection commits.

        This uses the open connection of the driver: an idle worker calls it four times a second,
        and Django's cursor would double its cost and fill the query log.
        """


class SQLiteStorage(SQLite, Storage):
    FILE_FACTS = Statement("""
        SELECT page_size, page_count, freelist_count, auto_vacuum, journal_mode, synchronous,
               sqlite_version(), sqlite_source_id()
          FROM pragma_page_size(), pragma_page_count(), pragma_freelist_count(),
               pragma_auto_vacuum(), pragma_journal_mode(), pragma_synchronous()
    """)

    def facts(self) -> FileFacts:
        (row,) = self.FILE_FACTS.all(self.connection)
        return FileFacts._make(row)

    def oldest_transaction(self) -> None:
        """Return None: SQLite does not know how long its readers read."""

    def data_version(self) -> int:
        ((version,),) = self.connection.connection.execute("PRAGMA data_version").fetchall()
        return int(version)


# A snapshot or a write of an older transaction keeps vacuum from removing the rows that have been
# deleted since, in every table of its database. A writer that is idle in READ COMMITTED has an id
# but no snapshot. Transactions of other users are visible to members of pg_monitor only.
OLDEST_SECONDS = """(SELECT coalesce(max(extract(epoch FROM clock_timestamp() - since)), 0)::bigint
              FROM (SELECT xact_start AS since FROM pg_stat_activity
                     WHERE (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL)
                       AND pid <> pg_backend_pid()
                       AND backend_type = 'client backend' AND datname = current_database()
                     UNION ALL
                    SELECT prepared FROM pg_prepared_xacts
                     WHERE database = current_database()) AS transactions)"""


# Without pg_read_all_stats, the backend_type of other roles' sessions is NULL. Their database and
# role are visible, and the server's own processes lack one or both.
CLIENTS = """pg_stat_activity
             WHERE datid IS NOT NULL AND usesysid IS NOT NULL
               AND coalesce(backend_type, 'client backend') = 'client backend'"""

# These limits do not apply to a superuser.
CLOSEST_LIMIT = f"""
    SELECT kind, allowed, used FROM pg_roles AS r, pg_database AS d, LATERAL (VALUES
           ('role', rolconnlimit, (SELECT count(*) FROM {CLIENTS} AND usesysid = r.oid)),
           ('database', datconnlimit, (SELECT count(*) FROM {CLIENTS} AND datid = d.oid))
           ) AS limits (kind, allowed, used)
     WHERE rolname = session_user AND d.datname = current_database()
       AND allowed >= 0 AND NOT rolsuper
     ORDER BY allowed - used LIMIT 1"""


class PostgreSQLStorage(PostgreSQL, Storage):
    SERVER_FACTS = Statement(f"""
        SELECT current_setting('server_version'), current_database(),
               pg_database_size(current_database()),
               (SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint FROM pg_class
                 WHERE relname LIKE 'mqlite\\_%%' AND relkind = 'r' AND pg_table_is_visible(oid)),
               messages.live_rows, messages.dead_rows, messages.vacuumed_at,
               current_setting('autovacuum')::bool,
               {OLDEST_SECONDS},
               (SELECT count(*) FROM {CLIENTS}),
               current_setting('max_connections')::int,
               current_setting('default_transaction_isolation'),
               current_setting('fsync')::bool, current_setting('synchronous_commit'),
               coalesce(current_setting('neon.timeline_id', true), '') <> '',
               limits.kind, limits.allowed, coalesce(limits.used, 0)
          FROM (SELECT coalesce(sum(n_live_tup), 0)::bigint AS live_rows,
                       coalesce(sum(n_dead_tup), 0)::bigint AS dead_rows,
                       (extract(epoch FROM max(greatest(last_vacuum, last_autovacuum)))
                        * 1000)::bigint
                           AS vacuumed_at
                  FROM pg_stat_user_tables
                 WHERE relid = to_regclass('mqlite_messages')) AS messages
          LEFT JOIN ({CLOSEST_LIMIT}) AS limits ON true
    """)

    def facts(self) -> ServerFacts:
        (row,) = self.SERVER_FACTS.all(self.connection)
        return ServerFacts._make(row)

    OLDEST_TRANSACTION = Statement(f"SELECT {OLDEST_SECONDS}")

    def oldest_transaction(self) -> int:
        return int(self.OLDEST_TRANSACTION.value(self.connection))

    def data_version(self) -> int:
        """Return a hash of the snapshot, which also changes when another connection writes."""
        snapshot = "SELECT hashtextextended(pg_current_snapshot()::text, 0)"
        ((version,),) = self.connection.connection.execute(snapshot).fetchall()
        return int(version)

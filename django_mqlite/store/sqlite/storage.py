"""Facts that SQLite reports about the database file."""

from ..base.rows import FileFacts
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import storage as common


class Storage(SQLite, common.Storage):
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

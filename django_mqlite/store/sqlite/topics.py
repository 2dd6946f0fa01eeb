"""Topics and their subscriptions. A topic is the set of its subscriptions and stores nothing."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import topics as common


class Topics(SQLite, common.Topics):
    # Returns rows like those of MATCH_COUNTS.
    TAKE_MATCH_COUNTS = Statement("""
        DELETE FROM mqlite_meta
         WHERE key IN (SELECT key FROM mqlite_meta
                        WHERE key > 'matches:' AND key < 'matches;'
                        ORDER BY key LIMIT %(limit)s)
        RETURNING value, 1
    """)

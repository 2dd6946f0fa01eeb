"""Topics and their subscriptions. A topic is the set of its subscriptions and stores nothing."""

from ..common import topics as common
from ..statement import Statement
from .base import SQLite


class Topics(SQLite, common.Topics):
    # Returns rows like those of MATCH_COUNTS.
    TAKE_MATCH_COUNTS = Statement("""
        DELETE FROM mqlite_meta
         WHERE key IN (SELECT key FROM mqlite_meta
                        WHERE key > 'matches:' AND key < 'matches;'
                        ORDER BY key LIMIT %(limit)s)
        RETURNING value, 1
    """)

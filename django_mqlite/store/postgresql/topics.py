"""Topics and their subscriptions. A topic is the set of its subscriptions and stores nothing."""

from ..common import topics as common
from ..statement import Statement
from .base import PostgreSQL


class Topics(PostgreSQL, common.Topics):
    # Skips the rows that another reaper is merging.
    TAKE_MATCH_COUNTS = Statement("""
        DELETE FROM mqlite_meta
         WHERE key = ANY(ARRAY(SELECT key FROM mqlite_meta
                                WHERE key > 'matches:' AND key < 'matches;'
                                ORDER BY key LIMIT %(limit)s
                                  FOR UPDATE SKIP LOCKED))
        RETURNING value, 1
    """)

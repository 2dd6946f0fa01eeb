"""Topics and their subscriptions. A topic is the set of its subscriptions and stores nothing."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import topics as common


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

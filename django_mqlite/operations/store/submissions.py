"""The rows of mqlite_meta that record which forms of the admin have had an effect."""

from ...store import FeatureStore
from ...store.base.statement import Connection, Statement


class Submissions:
    """The statements are the same on both databases."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    # On PostgreSQL, this waits for an open transaction that has added the same key.
    ADD_SUBMISSION = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES (%(key)s, %(value)s, %(now)s)
        ON CONFLICT (key) DO NOTHING
    """)

    FINISH_SUBMISSION = Statement("UPDATE mqlite_meta SET value = %(value)s WHERE key = %(key)s")

    # ':' sorts directly before ';', so the range is the prefix 'form:'.
    PRUNE_SUBMISSIONS = Statement("""
        DELETE FROM mqlite_meta WHERE key > 'form:' AND key < 'form;' AND updated_at < %(before)s
    """)


submissions_store = FeatureStore[Submissions](Submissions, Submissions)

"""Topics and their subscriptions. A topic is the set of its subscriptions and stores nothing."""

from typing import NamedTuple, Protocol

from ..store import FeatureStore
from ..store.base.postgresql import PostgreSQL
from ..store.base.sqlite import SQLite
from ..store.base.statement import Statement
from ..store.base.subject import Subject


class Route(NamedTuple):
    """A subscription and its filter; '' matches everything. Its queue has the same name."""

    subscription: str
    filter: str


class Topics(Subject, Protocol):
    TAKE_MATCH_COUNTS: Statement

    # Served by mqlite_subscriptions_topic (topic, subscription).
    ROUTES: Statement = Statement("""
        SELECT subscription, filter FROM mqlite_subscriptions
         WHERE topic = %(topic)s
         ORDER BY subscription
    """)

    def routes(self, topic: str) -> list[Route]:
        """Return the subscriptions of the topic. A topic without subscriptions does not exist."""
        return [Route._make(row) for row in self.ROUTES.all(self.connection, topic=topic)]

    TOPIC_NAMES: Statement = Statement(
        "SELECT DISTINCT topic FROM mqlite_subscriptions ORDER BY topic"
    )

    def topic_names(self) -> list[str]:
        """Return the names of all topics, sorted."""
        return [topic for (topic,) in self.TOPIC_NAMES.all(self.connection)]

    # Subscribing again replaces the filter and nothing else; NULL keeps it. `expression` is the
    # filter in the language in which a client of the HTTP broker wrote it.
    SUBSCRIBE: Statement = Statement("""
        INSERT INTO mqlite_subscriptions (subscription, topic, filter, expression, created_at)
        VALUES (%(subscription)s, %(topic)s, coalesce(%(filter)s, ''), %(expression)s, %(now)s)
        ON CONFLICT (subscription) DO UPDATE
           SET filter = coalesce(%(filter)s, mqlite_subscriptions.filter),
               expression = CASE WHEN %(filter)s IS NULL THEN mqlite_subscriptions.expression
                                 ELSE %(expression)s END
    """)

    def subscribe(
        self, topic: str, subscription: str, *, filter: str | None, expression: str, now: int
    ) -> None:
        """Store the subscription, or replace its filter."""
        self.SUBSCRIBE.run(
            self.connection,
            subscription=subscription,
            topic=topic,
            filter=filter,
            expression=expression,
            now=now,
        )

    # New messages are no longer copied; the queue remains.
    UNSUBSCRIBE: Statement = Statement(
        "DELETE FROM mqlite_subscriptions WHERE subscription = %(subscription)s"
    )

    def unsubscribe(self, subscription: str) -> bool:
        """Delete the subscription, but not its queue; return False if it does not exist."""
        return self.UNSUBSCRIBE.run(self.connection, subscription=subscription) > 0

    # The matches of filters, as JSON: a row for each publishing transaction, until rows are merged.
    # ':' sorts directly before ';', so the range is the prefix 'matches:'.
    ADD_MATCH_COUNTS: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at)
        VALUES ('matches:' || %(id)s, %(counts)s, %(now)s)
    """)

    def add_match_counts(self, id: str, counts: str, *, now: int) -> None:
        """Store a JSON object of counts in a row of its own."""
        self.ADD_MATCH_COUNTS.run(self.connection, id=id, counts=counts, now=now)

    MATCH_COUNTS: Statement = Statement("""
        SELECT value, count(*) FROM mqlite_meta
         WHERE key > 'matches:' AND key < 'matches;'
         GROUP BY value
    """)

    def match_counts(self) -> list[tuple[str, int]]:
        """Return each JSON object of counts, with the number of rows that have it."""
        return self.MATCH_COUNTS.all(self.connection)

    MATCH_COUNTS_TO_MERGE: Statement = Statement("""
        SELECT 1 FROM mqlite_meta
         WHERE key > 'matches:' AND key < 'matches;'
         ORDER BY key LIMIT 1 OFFSET 1
    """)

    def has_match_counts_to_merge(self) -> bool:
        """Return whether there are several rows of counts."""
        return bool(self.MATCH_COUNTS_TO_MERGE.value(self.connection))

    def take_match_counts(self, *, limit: int) -> list[tuple[str, int]]:
        """Delete at most `limit` rows of counts, and return them as match_counts() does."""
        return self.TAKE_MATCH_COUNTS.all(self.connection, limit=limit)


class SQLiteTopics(SQLite, Topics):
    # Returns rows like those of MATCH_COUNTS.
    TAKE_MATCH_COUNTS = Statement("""
        DELETE FROM mqlite_meta
         WHERE key IN (SELECT key FROM mqlite_meta
                        WHERE key > 'matches:' AND key < 'matches;'
                        ORDER BY key LIMIT %(limit)s)
        RETURNING value, 1
    """)


class PostgreSQLTopics(PostgreSQL, Topics):
    # Skips the rows that another reaper is merging.
    TAKE_MATCH_COUNTS = Statement("""
        DELETE FROM mqlite_meta
         WHERE key = ANY(ARRAY(SELECT key FROM mqlite_meta
                                WHERE key > 'matches:' AND key < 'matches;'
                                ORDER BY key LIMIT %(limit)s
                                  FOR UPDATE SKIP LOCKED))
        RETURNING value, 1
    """)


topics_store = FeatureStore[Topics](SQLiteTopics, PostgreSQLTopics)

"""The eight tables on PostgreSQL, with their indexes, functions and triggers.

The columns have the names, the order and the meaning of those on SQLite. Text has the collation
"C", so that names are sorted and ranges are compared by code point. The documents of users are
JSON, because JSONB would change numbers and the order of keys, and reject the character U+0000;
errors never contain it.
"""

QUEUES = """
CREATE TABLE mqlite_queues (
    name                  TEXT    COLLATE "C" PRIMARY KEY,
    kind                  TEXT    COLLATE "C" NOT NULL DEFAULT 'queue'
                                  CHECK (kind IN ('queue', 'subscription')),
    ordering_mode         TEXT    COLLATE "C" NOT NULL DEFAULT 'standard'
                                  CHECK (ordering_mode IN
                                         ('standard', 'group_fifo', 'strict_fifo')),
    lock_duration_ms      BIGINT  NOT NULL DEFAULT 30000 CHECK (lock_duration_ms > 0),
    max_delivery_count    BIGINT  NOT NULL DEFAULT 10    CHECK (max_delivery_count > 0),
    backoff_base_ms       BIGINT  NOT NULL DEFAULT 1000    CHECK (backoff_base_ms >= 0),
    backoff_max_ms        BIGINT  NOT NULL DEFAULT 3600000 CHECK (backoff_max_ms >= 0),
    default_ttl_ms        BIGINT  NOT NULL DEFAULT 0 CHECK (default_ttl_ms >= 0),
    dead_letter_on_expire BOOLEAN NOT NULL DEFAULT true,
    dedup_window_ms       BIGINT  NOT NULL DEFAULT 0 CHECK (dedup_window_ms >= 0),
    retain_completed_ms   BIGINT  NOT NULL DEFAULT 0 CHECK (retain_completed_ms >= 0),
    dlq_max_age_ms        BIGINT  NOT NULL DEFAULT 0 CHECK (dlq_max_age_ms >= -1),
    dlq_max_count         BIGINT  NOT NULL DEFAULT 0 CHECK (dlq_max_count >= -1),
    dlq_max_bytes         BIGINT  NOT NULL DEFAULT 0 CHECK (dlq_max_bytes >= -1),
    max_in_flight         BIGINT  NOT NULL DEFAULT 0 CHECK (max_in_flight >= 0),
    rate_count            BIGINT  NOT NULL DEFAULT 0 CHECK (rate_count BETWEEN 0 AND 1000000),
    rate_period_ms        BIGINT  NOT NULL DEFAULT 0
                                  CHECK (rate_period_ms BETWEEN 0 AND 31622400000),
    rate_tokens           BIGINT  NOT NULL DEFAULT 0 CHECK (rate_tokens >= 0),
    rate_updated_at       BIGINT  NOT NULL DEFAULT 0,
    paused                BOOLEAN NOT NULL DEFAULT false,
    created_at            BIGINT  NOT NULL,
    updated_at            BIGINT  NOT NULL,
    CHECK ((rate_count = 0) = (rate_period_ms = 0)),
    CHECK (rate_updated_at BETWEEN 0 AND 253402300799999),
    CHECK (created_at BETWEEN 0 AND 253402300799999),
    CHECK (updated_at BETWEEN 0 AND 253402300799999)
) WITH (fillfactor = 50, autovacuum_vacuum_threshold = 100)
"""

SUBSCRIPTIONS = """
CREATE TABLE mqlite_subscriptions (
    subscription TEXT   COLLATE "C" PRIMARY KEY REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    topic        TEXT   COLLATE "C" NOT NULL,
    filter       TEXT   COLLATE "C" NOT NULL DEFAULT '',
    expression   TEXT   COLLATE "C" NOT NULL DEFAULT '',
    created_at   BIGINT NOT NULL CHECK (created_at BETWEEN 0 AND 253402300799999)
)
"""

# `error_class` is the class of the last recorded failure, without its module.
ERROR_CLASS = "nullif(substring(errors -> -1 ->> 'class' from '[^.]*$'), '')"

# A finished or claimed message leaves a dead row version behind, because its state is in the
# condition of every partial index. Vacuum therefore runs after 1,000 dead rows plus 1 % of the
# table, and without pauses.
VACUUM_OFTEN = """
    autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0.01,
    autovacuum_analyze_threshold = 1000, autovacuum_analyze_scale_factor = 0.05,
    autovacuum_vacuum_cost_delay = 0
"""

MESSAGES = f"""
CREATE TABLE mqlite_messages (
    id                      BIGINT  GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue                   TEXT    COLLATE "C" NOT NULL
                                    REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    state                   TEXT    COLLATE "C" NOT NULL DEFAULT 'active' CHECK (state IN
                                    ('active', 'locked', 'deferred', 'scheduled',
                                     'completed', 'dead_lettered')),
    priority                BIGINT  NOT NULL DEFAULT 0,
    line                    TEXT    COLLATE "C",
    blocked                 BOOLEAN NOT NULL DEFAULT false,
    visible_at              BIGINT  NOT NULL DEFAULT 0,
    enqueued_at             BIGINT  NOT NULL,
    expires_at              BIGINT  NOT NULL DEFAULT 0,
    locked_at               BIGINT  NOT NULL DEFAULT 0,
    locked_until            BIGINT  NOT NULL DEFAULT 0,
    lock_token              TEXT    COLLATE "C",
    locked_by               TEXT    COLLATE "C",
    delivery_count          BIGINT  NOT NULL DEFAULT 0,
    max_delivery_count      BIGINT  NOT NULL DEFAULT 0 CHECK (max_delivery_count >= 0),
    message_id              TEXT    COLLATE "C",
    unique_key              TEXT    COLLATE "C",
    correlation_id          TEXT    COLLATE "C",
    reply_to                TEXT    COLLATE "C",
    group_id                TEXT    COLLATE "C",
    subject                 TEXT    COLLATE "C",
    content_type            TEXT    COLLATE "C",
    properties              JSON,
    body                    BYTEA   NOT NULL,
    errors                  JSONB,
    result                  JSON,
    finished_at             BIGINT  NOT NULL DEFAULT 0,
    dead_letter_reason      TEXT    COLLATE "C",
    dead_letter_description TEXT    COLLATE "C",
    interruptions           BIGINT  NOT NULL DEFAULT 0,
    uncounted_retries       BIGINT  NOT NULL DEFAULT 0,
    progress                JSON,
    kept_until              BIGINT  NOT NULL DEFAULT 0,
    error_class             TEXT    COLLATE "C" GENERATED ALWAYS AS ({ERROR_CLASS}) STORED,
    CHECK (visible_at BETWEEN 0 AND 253402300799999),
    CHECK (enqueued_at BETWEEN 0 AND 253402300799999),
    CHECK (expires_at BETWEEN 0 AND 253402300799999),
    CHECK (locked_at BETWEEN 0 AND 253402300799999),
    CHECK (locked_until BETWEEN 0 AND 253402300799999),
    CHECK (finished_at BETWEEN 0 AND 253402300799999),
    CHECK (kept_until BETWEEN 0 AND 253402300799999),
    CHECK ((state = 'locked') = (lock_token IS NOT NULL)),
    CHECK (NOT blocked OR (line IS NOT NULL AND
                           state IN ('active', 'locked', 'deferred', 'scheduled')))
) WITH (fillfactor = 85, toast.autovacuum_vacuum_scale_factor = 0.01, {VACUUM_OFTEN})
"""

DEDUP = f"""
CREATE TABLE mqlite_dedup (
    queue       TEXT   COLLATE "C" NOT NULL REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    key         TEXT   COLLATE "C" NOT NULL,
    data_sha256 TEXT   COLLATE "C" NOT NULL,
    message     BIGINT NOT NULL,
    expires_at  BIGINT NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (queue, key)
) WITH ({VACUUM_OFTEN})
"""

RECEIPTS = f"""
CREATE TABLE mqlite_settlement_receipts (
    message    BIGINT NOT NULL,
    lock_token TEXT   COLLATE "C" NOT NULL,
    queue      TEXT   COLLATE "C" NOT NULL,
    verb       TEXT   COLLATE "C" NOT NULL
                      CHECK (verb IN ('complete', 'abandon', 'reject', 'defer')),
    arguments  TEXT   COLLATE "C" NOT NULL,
    expires_at BIGINT NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (message, lock_token)
) WITH ({VACUUM_OFTEN})
"""

ATTEMPTS = f"""
CREATE TABLE mqlite_receive_attempts (
    queue      TEXT   COLLATE "C" NOT NULL REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    attempt_id TEXT   COLLATE "C" NOT NULL,
    leases     TEXT   COLLATE "C" NOT NULL,
    deleted    TEXT   COLLATE "C",
    expires_at BIGINT NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (queue, attempt_id)
) WITH ({VACUUM_OFTEN})
"""

META = """
CREATE TABLE mqlite_meta (
    key        TEXT   COLLATE "C" PRIMARY KEY,
    value      TEXT   COLLATE "C" NOT NULL,
    updated_at BIGINT NOT NULL CHECK (updated_at BETWEEN 0 AND 253402300799999)
) WITH (fillfactor = 50, autovacuum_vacuum_threshold = 100)
"""

ACCESS_KEYS = """
CREATE TABLE mqlite_access_keys (
    name         TEXT   COLLATE "C" PRIMARY KEY,
    digest       TEXT   COLLATE "C" NOT NULL UNIQUE CHECK (length(digest) = 64),
    rights       TEXT   COLLATE "C" NOT NULL DEFAULT '{}',
    created_at   BIGINT NOT NULL,
    expires_at   BIGINT NOT NULL DEFAULT 0,
    last_used_at BIGINT NOT NULL DEFAULT 0,
    revoked_at   BIGINT NOT NULL DEFAULT 0,
    CHECK (created_at BETWEEN 0 AND 253402300799999),
    CHECK (expires_at BETWEEN 0 AND 253402300799999),
    CHECK (last_used_at BETWEEN 0 AND 253402300799999),
    CHECK (revoked_at BETWEEN 0 AND 253402300799999)
) WITH (fillfactor = 50)
"""

# The indexes of SQLite, without the state: its value follows from the condition of the index.
# Reasons and error classes are left out too, because an entry cannot exceed 2,704 bytes.
INDEXES = [
    """
    CREATE INDEX mqlite_messages_active ON mqlite_messages
           (queue, blocked, priority DESC, id) INCLUDE (visible_at)
     WHERE state = 'active'
    """,
    """
    CREATE INDEX mqlite_messages_locked ON mqlite_messages (queue, locked_until, id)
     WHERE state = 'locked'
    """,
    """
    CREATE INDEX mqlite_messages_scheduled ON mqlite_messages (queue, visible_at, id)
           INCLUDE (delivery_count)
     WHERE state = 'scheduled'
    """,
    """
    CREATE INDEX mqlite_messages_deferred ON mqlite_messages (queue, id)
     WHERE state = 'deferred'
    """,
    """
    CREATE INDEX mqlite_messages_dead ON mqlite_messages (queue, finished_at, id)
     WHERE state = 'dead_lettered'
    """,
    """
    CREATE INDEX mqlite_messages_died ON mqlite_messages (finished_at, id)
     WHERE state = 'dead_lettered'
    """,
    """
    CREATE INDEX mqlite_messages_completed ON mqlite_messages (queue, finished_at, id)
     WHERE state = 'completed'
    """,
    """
    CREATE INDEX mqlite_messages_kept ON mqlite_messages (kept_until)
     WHERE state = 'completed'
    """,
    """
    CREATE INDEX mqlite_messages_expiring ON mqlite_messages (expires_at)
     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
    """,
    """
    CREATE UNIQUE INDEX mqlite_messages_head ON mqlite_messages (queue, line)
     WHERE line IS NOT NULL AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """,
    """
    CREATE UNIQUE INDEX mqlite_messages_unique_key ON mqlite_messages (queue, unique_key)
     WHERE unique_key IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """,
    """
    CREATE INDEX mqlite_messages_waiting ON mqlite_messages (queue, line, id)
     WHERE blocked
    """,
    """
    CREATE INDEX mqlite_messages_message_id ON mqlite_messages (message_id)
     WHERE message_id IS NOT NULL
    """,
    """
    CREATE INDEX mqlite_messages_correlation_id ON mqlite_messages (correlation_id)
     WHERE correlation_id IS NOT NULL
    """,
    """
    CREATE INDEX mqlite_messages_group_id ON mqlite_messages (group_id)
     WHERE group_id IS NOT NULL
    """,
    """
    CREATE INDEX mqlite_messages_subject ON mqlite_messages (subject)
     WHERE subject IS NOT NULL
    """,
    "CREATE INDEX mqlite_subscriptions_topic ON mqlite_subscriptions (topic, subscription)",
    "CREATE INDEX mqlite_dedup_expiry ON mqlite_dedup (expires_at)",
    "CREATE INDEX mqlite_receipts_expiry ON mqlite_settlement_receipts (expires_at)",
    "CREATE INDEX mqlite_attempts_expiry ON mqlite_receive_attempts (expires_at)",
]

# The time in epoch milliseconds: that of the server, or the value of the session variable
# mqlite.now, which a FakeClock sets. Statements call it where they judge a row for which they may
# have waited, because the time was sampled before the wait.
NOW = """
CREATE FUNCTION mqlite_now() RETURNS BIGINT LANGUAGE sql VOLATILE AS $$
    SELECT coalesce(
        nullif(current_setting('mqlite.now', true), '')::bigint,
        floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$$
"""

# The number of an advisory lock for a name in a queue. There are 1,024 of them, so that a
# transaction that uses many names cannot fill the lock table of the server.
BUCKET = """
CREATE FUNCTION mqlite_bucket(queue TEXT, name TEXT) RETURNS INTEGER LANGUAGE sql IMMUTABLE AS $$
    SELECT (hashtextextended(queue || '/' || name, 0) & 1023)::integer
$$
"""

# 1836149761 is the class of the locks of lines (store/postgresql/base.py).
LOCK_LINE = """
CREATE FUNCTION mqlite_lock_line(queue TEXT, line TEXT) RETURNS void LANGUAGE sql VOLATILE AS $$
    SELECT pg_advisory_xact_lock(1836149761, mqlite_bucket(queue, line))
$$
"""

# Locks the lines of the messages, and returns those whose line a long transaction holds.
# It waits briefly first, because a line that many transactions use in turn is never free.
LINES_IN_USE = """
CREATE FUNCTION mqlite_lines_in_use(ids BIGINT[]) RETURNS SETOF BIGINT LANGUAGE plpgsql
SET lock_timeout = '250ms' SET enable_seqscan = off AS $$
BEGIN
    PERFORM mqlite_lock_line(queue, line) FROM mqlite_messages
      WHERE id = ANY (ids) ORDER BY mqlite_bucket(queue, line);
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
    WITH lines AS MATERIALIZED (SELECT id, queue, line FROM mqlite_messages WHERE id = ANY (ids))
    SELECT id FROM lines
     WHERE NOT pg_try_advisory_xact_lock(1836149761, mqlite_bucket(queue, line));
END
$$
"""

# The rules are those of the triggers of SQLite. Each takes the lock of the line first: otherwise
# it would not see a message of the line that another open transaction has stored or ended, and the
# line would have two heads or none. Statements that take the lock before they touch a row hold it
# already. Each command of the functions sees what was committed before the lock was acquired.
LINE_JOIN = """
CREATE FUNCTION mqlite_line_join() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = NEW.id
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
                          AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    RETURN NULL;
END
$$
"""

LINE_LEAVE = """
CREATE FUNCTION mqlite_line_leave() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM mqlite_lock_line(OLD.queue, OLD.line);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = OLD.queue AND line = OLD.line AND blocked);
    RETURN NULL;
END
$$
"""

LINE_RETURN = """
CREATE FUNCTION mqlite_line_return() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM mqlite_lock_line(NEW.queue, NEW.line);
    UPDATE mqlite_messages SET blocked = true
     WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
       AND state IN ('active', 'locked', 'deferred', 'scheduled')
       AND state IN ('active', 'scheduled')
       AND id > (SELECT min(id) FROM mqlite_messages
                  WHERE queue = NEW.queue AND line = NEW.line AND blocked);
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = NEW.queue AND line = NEW.line AND blocked)
       AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = NEW.queue AND line = NEW.line AND NOT blocked
                          AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    RETURN NULL;
END
$$
"""

TRIGGERS = [
    """
    CREATE TRIGGER mqlite_line_join AFTER INSERT ON mqlite_messages
    FOR EACH ROW WHEN (NEW.blocked)
    EXECUTE FUNCTION mqlite_line_join()
    """,
    """
    CREATE TRIGGER mqlite_line_leave AFTER DELETE ON mqlite_messages
    FOR EACH ROW WHEN (OLD.line IS NOT NULL AND NOT OLD.blocked
                       AND OLD.state IN ('active', 'locked', 'deferred', 'scheduled'))
    EXECUTE FUNCTION mqlite_line_leave()
    """,
    """
    CREATE TRIGGER mqlite_line_finish AFTER UPDATE OF state ON mqlite_messages
    FOR EACH ROW WHEN (OLD.line IS NOT NULL AND NOT OLD.blocked
                       AND OLD.state IN ('active', 'locked', 'deferred', 'scheduled')
                       AND NEW.state IN ('completed', 'dead_lettered'))
    EXECUTE FUNCTION mqlite_line_leave()
    """,
    """
    CREATE TRIGGER mqlite_line_return AFTER UPDATE OF state ON mqlite_messages
    FOR EACH ROW WHEN (NEW.line IS NOT NULL
                       AND ((NEW.blocked AND OLD.state IN ('completed', 'dead_lettered'))
                            OR (NOT NEW.blocked AND OLD.state IN ('locked', 'deferred')
                                AND NEW.state IN ('active', 'scheduled'))))
    EXECUTE FUNCTION mqlite_line_return()
    """,
]

CREATE = [
    *(QUEUES, SUBSCRIPTIONS, MESSAGES, DEDUP, RECEIPTS, ATTEMPTS, META, ACCESS_KEYS),
    *INDEXES,
    *(NOW, BUCKET, LOCK_LINE, LINES_IN_USE, LINE_JOIN, LINE_LEAVE, LINE_RETURN),
    *TRIGGERS,
]

DROP = [
    "DROP TABLE mqlite_access_keys",
    "DROP TABLE mqlite_meta",
    "DROP TABLE mqlite_receive_attempts",
    "DROP TABLE mqlite_settlement_receipts",
    "DROP TABLE mqlite_dedup",
    "DROP TABLE mqlite_messages",
    "DROP TABLE mqlite_subscriptions",
    "DROP TABLE mqlite_queues",
    "DROP FUNCTION mqlite_line_join()",
    "DROP FUNCTION mqlite_line_leave()",
    "DROP FUNCTION mqlite_line_return()",
    "DROP FUNCTION mqlite_lines_in_use(BIGINT[])",
    "DROP FUNCTION mqlite_lock_line(TEXT, TEXT)",
    "DROP FUNCTION mqlite_bucket(TEXT, TEXT)",
    "DROP FUNCTION mqlite_now()",
]

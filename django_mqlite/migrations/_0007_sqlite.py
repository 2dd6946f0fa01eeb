"""The statements of migrations 0006 and 0007 on SQLite. store/common/turns.py explains them."""

QUEUE_COLUMNS = {
    "max_in_flight_per_key": "INTEGER NOT NULL DEFAULT 0 CHECK (max_in_flight_per_key >= 0)",
    "key_rate_count": "INTEGER NOT NULL DEFAULT 0 CHECK (key_rate_count BETWEEN 0 AND 1000000)",
    "key_rate_period_ms": """INTEGER NOT NULL DEFAULT 0
        CHECK (key_rate_period_ms BETWEEN 0 AND 31622400000
               AND (key_rate_count = 0) = (key_rate_period_ms = 0))""",
    "fair": "INTEGER NOT NULL DEFAULT 0 CHECK (fair IN (0, 1))",
    "last_turn": "INTEGER NOT NULL DEFAULT 1 CHECK (last_turn > 0)",
}

MESSAGE_COLUMNS = {
    "limit_key": "TEXT",
    "turn": "INTEGER",
    "debounce_until": """INTEGER NOT NULL DEFAULT 0
        CHECK (debounce_until BETWEEN 0 AND 253402300799999)""",
}

KEY = "coalesce('key:' || {0}limit_key, 'group:' || {0}line, '')"
"""The key under which a message takes turns; the argument is the prefix of its columns."""

# A statement that compares `state || ''` cannot use the older partial indexes instead.
INDEXES = [
    """
    CREATE INDEX IF NOT EXISTS mqlite_messages_admitted
        ON mqlite_messages (queue, priority DESC, turn, id)
     WHERE turn <> 0 AND state || '' = 'active' AND NOT blocked
    """,
    f"""
    CREATE INDEX IF NOT EXISTS mqlite_messages_key
        ON mqlite_messages (queue, ({KEY.format("")}), (state || ''), turn, priority DESC, id)
     WHERE turn IS NOT NULL AND finished_at = 0 AND NOT blocked
    """,
]

# The triggers are small, because every connection compiles them for each statement that might fire
# them. The queue's row is missing while the queue is being deleted. A note has its key twice,
# because PostgreSQL reads it from `data_sha256` after `mqlite move`.
TRIGGERS = [
    f"""
    CREATE TRIGGER IF NOT EXISTS mqlite_key_{name} AFTER {event} ON mqlite_messages
    WHEN {row}.turn IS NOT NULL
    BEGIN
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || {KEY.format(f"{row}.")},
               {KEY.format(f"{row}.")}, 0, 253402300799999
          FROM mqlite_queues WHERE name = {row}.queue AND {condition}
        ON CONFLICT DO NOTHING;
    END
    """
    for name, event, row, condition in (
        ("join", "INSERT", "NEW", "NEW.state = 'active'"),
        ("change", "UPDATE OF state, blocked", "NEW", "true"),
        ("leave", "DELETE", "OLD", "OLD.finished_at = 0"),
    )
]

QUEUES = [f"ALTER TABLE mqlite_queues ADD COLUMN {n} {type_}" for n, type_ in QUEUE_COLUMNS.items()]

MESSAGES = [
    *(f"ALTER TABLE mqlite_messages ADD COLUMN {n} {t}" for n, t in MESSAGE_COLUMNS.items()),
    *INDEXES,
    *TRIGGERS,
]

DROP_QUEUES = [f"ALTER TABLE mqlite_queues DROP COLUMN {name}" for name in reversed(QUEUE_COLUMNS)]

DELETE_NOTES = "DELETE FROM mqlite_dedup WHERE key LIKE 'turn:%'"

DROP_MESSAGES = [
    *(f"DROP TRIGGER IF EXISTS mqlite_key_{name}" for name in ("join", "change", "leave")),
    "DROP INDEX IF EXISTS mqlite_messages_admitted",
    "DROP INDEX IF EXISTS mqlite_messages_key",
    *(f"ALTER TABLE mqlite_messages DROP COLUMN {name}" for name in MESSAGE_COLUMNS),
    DELETE_NOTES,
]

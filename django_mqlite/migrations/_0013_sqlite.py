"""The statements of migrations 0012 and 0013 on SQLite."""

TIME = "INTEGER NOT NULL DEFAULT 0 CHECK ({} BETWEEN 0 AND 253402300799999)"

QUEUE_COLUMNS = {
    "more_rates": "TEXT NOT NULL DEFAULT ''",
    "cost_rates": "TEXT NOT NULL DEFAULT ''",
    "more_key_rates": "TEXT NOT NULL DEFAULT ''",
    "key_cost_rates": "TEXT NOT NULL DEFAULT ''",
    "starts": "TEXT NOT NULL DEFAULT ''",
    "paused_until": TIME.format("paused_until"),
    "next_resume_at": TIME.format("next_resume_at"),
    "has_key_rules": "INTEGER NOT NULL DEFAULT 0 CHECK (has_key_rules IN (0, 1))",
    "backfill_from": "INTEGER NOT NULL DEFAULT 0",
}

QUEUES = [f"ALTER TABLE mqlite_queues ADD COLUMN {n} {type_}" for n, type_ in QUEUE_COLUMNS.items()]

# A CHECK would make PostgreSQL read every message while it locks the table.
MESSAGES = ["ALTER TABLE mqlite_messages ADD COLUMN cost INTEGER NOT NULL DEFAULT 1"]

# A queue that is paused without an end stays paused by its column. Other rules refuse the reverse.
DELETE_HISTORY = [
    f"DELETE FROM mqlite_dedup WHERE queue IN (SELECT name FROM mqlite_queues) AND {condition}"
    for condition in (
        "key = 'pause:'",
        "key > 'resumed:' AND key < 'resumed;'",
        "key > 'starts:' AND key < 'starts;'",
    )
]

DROP_QUEUES = [
    *(f"ALTER TABLE mqlite_queues DROP COLUMN {name}" for name in reversed(QUEUE_COLUMNS)),
    *DELETE_HISTORY,
]

DROP_MESSAGES = ["ALTER TABLE mqlite_messages DROP COLUMN cost"]

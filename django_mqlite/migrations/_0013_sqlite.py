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

DELETE_RULES = [
    f"DELETE FROM mqlite_dedup WHERE key >= '{prefix}:' AND key < '{prefix};'"
    for prefix in ("limits", "starts", "pause", "resume", "resumed")
]

DROP_QUEUES = [
    *DELETE_RULES,
    *(f"ALTER TABLE mqlite_queues DROP COLUMN {name}" for name in reversed(QUEUE_COLUMNS)),
]

DROP_MESSAGES = ["ALTER TABLE mqlite_messages DROP COLUMN cost"]

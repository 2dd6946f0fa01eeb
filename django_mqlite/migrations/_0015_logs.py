"""The statements of migration 0015. A CHECK would make SQLite read every message."""

ADD = {
    "sqlite": ["ALTER TABLE mqlite_messages ADD COLUMN log TEXT"],
    "postgresql": ["ALTER TABLE mqlite_messages ADD COLUMN IF NOT EXISTS log JSON"],
}

DROP = {
    "sqlite": ["ALTER TABLE mqlite_messages DROP COLUMN log"],
    "postgresql": ["ALTER TABLE mqlite_messages DROP COLUMN IF EXISTS log"],
}

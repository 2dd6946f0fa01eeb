"""A migration skips the keys of the messages only if it cannot have broken them."""

import pytest
from django.db import IntegrityError

from tests.support.engines import execute

SCHEMA = """
    CREATE TABLE mqlite_queues (name TEXT PRIMARY KEY);
    CREATE TABLE mqlite_messages (id INTEGER PRIMARY KEY, queue REFERENCES mqlite_queues (name),
                                  state DEFAULT 'completed');
    CREATE TABLE mqlite_steps (id INTEGER PRIMARY KEY, run REFERENCES mqlite_messages (id));
    CREATE TABLE orders (id INTEGER PRIMARY KEY, parent REFERENCES orders (id),
                         task REFERENCES mqlite_messages (id));
    CREATE TABLE teams AS SELECT 1 AS id;
    CREATE TRIGGER leave AFTER DELETE ON teams BEGIN DELETE FROM mqlite_queues; END;
    INSERT INTO mqlite_queues VALUES ('jobs');
    INSERT INTO mqlite_messages (id, queue) VALUES (1, 'jobs');
    INSERT INTO mqlite_steps VALUES (1, 1);
"""


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO orders (parent) VALUES (7)",
        "INSERT INTO orders (task) VALUES (7)",
        'DELETE FROM "mqlite_queues"',
        "delete from main.mqlite_messages",
        "UPDATE OR IGNORE mqlite_queues SET name = 'mail'",
        'UPDATE "mqlite_steps" SET run = 7',
        "INSERT INTO mqlite_messages (id, queue) VALUES (2, 'mail')",
        "INSERT INTO mqlite_messages SELECT 2, name || '-old', 'active' FROM mqlite_queues",
        "DELETE FROM teams",
        "DROP TABLE IF EXISTS mqlite_queues",
    ],
)
def test_migration_that_breaks_a_key_is_refused(engine, sql):
    engine.connection.executescript(SCHEMA)

    with pytest.raises(IntegrityError, match="invalid foreign key"), engine.schema_editor():
        execute(engine, sql)


def test_only_a_migration_skips_the_keys_of_the_steps(engine):
    engine.connection.executescript(
        f"{SCHEMA} PRAGMA foreign_keys = 0; UPDATE mqlite_steps SET run = 7"
    )

    with engine.schema_editor():
        execute(engine, "INSERT INTO orders (task) VALUES (1)")

    assert engine.execute_wrappers == []
    with pytest.raises(IntegrityError, match="mqlite_steps"):
        engine.check_constraints()

"""The statements of migrations 0006 and 0007 on PostgreSQL. store/common/turns.py explains them.

They are idempotent, because a project's migration may need them earlier.
"""

from . import _0005_postgresql as before
from ._0005_postgresql import PINNED
from ._0007_sqlite import DELETE_NOTES, INDEXES, KEY, MESSAGE_COLUMNS
from ._0007_sqlite import QUEUE_COLUMNS as SQLITE_QUEUE_COLUMNS

# Everybody waits while a lock on the table is awaited, so each attempt gives up after 2 s.
LOCK = """
DO $$
DECLARE
    own_timeout TEXT := current_setting('lock_timeout');
BEGIN
    SET LOCAL lock_timeout = '2s';
    LOOP
        BEGIN
            LOCK TABLE {};
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(4);
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);
END
$$
"""

QUEUE_COLUMNS = SQLITE_QUEUE_COLUMNS | {"fair": "BOOLEAN NOT NULL DEFAULT false"}


def _add_columns(table: str, columns: dict[str, str]) -> list[str]:
    return [LOCK.format(table)] + [
        f"ALTER TABLE {table} ADD COLUMN IF NOT EXISTS {name} "
        + type_.replace("INTEGER", "BIGINT").replace("TEXT", 'TEXT COLLATE "C"')
        for name, type_ in columns.items()
    ]


TAKES_TURNS = "(fair OR max_in_flight_per_key > 0 OR key_rate_count > 0)"

OF_KEY = f"""mqlite_messages AS m
             WHERE m.queue = queue AND {KEY.format("m.")} = key
               AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked"""
"""The messages of the key, from the index mqlite_messages_key."""

WAITING = f"{OF_KEY} AND m.state || '' = 'active' AND m.turn = 0"

# Two ranges, because `turn <> 0` would read the waiting messages between them. With a plain 0, the
# planner could use mqlite_messages_admitted, and read the admitted messages of all keys.
ADMITTED = f"""SELECT m.id, m.priority, m.turn FROM {OF_KEY}
               AND m.state || '' = 'active' AND m.turn < (SELECT 0)
             UNION ALL
            SELECT m.id, m.priority, m.turn FROM {OF_KEY}
               AND m.state || '' = 'active' AND m.turn > (SELECT 0)"""

IS_NOTE = "d.queue = queue AND d.key >= 'turn:' AND d.key < 'turn;'"

# Each transaction has its own note, so it never waits for another one.
NOTE_KEY = """
CREATE OR REPLACE FUNCTION mqlite_note_key(queue TEXT, noted TEXT) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT name, 'turn:' || lpad(pg_current_xact_id()::text, 20, '0') || ':' || noted, noted, 0,
           253402300799999
      FROM mqlite_queues WHERE name = queue
    ON CONFLICT DO NOTHING;
END
$$
"""

# The number of messages that the key may have admitted, as in store/sqlite/turns.py.
KEY_ROOM = f"""
CREATE OR REPLACE FUNCTION mqlite_key_room(queue TEXT, key TEXT, at_least BIGINT) RETURNS BIGINT
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    room BIGINT;
    leases BIGINT;
    has_rate BOOLEAN;
BEGIN
    SELECT CASE WHEN fair THEN least(at_least, 64) ELSE 64 END, max_in_flight_per_key,
           key_rate_count > 0
      INTO room, leases, has_rate
      FROM mqlite_queues WHERE name = queue;
    IF key NOT LIKE 'key:%' THEN
        RETURN room;
    END IF;
    IF has_rate THEN
        PERFORM FROM {OF_KEY}
            AND m.state || '' = 'scheduled' AND m.turn < 0 AND m.turn = -m.visible_at LIMIT 1;
        room := CASE WHEN FOUND THEN 0 ELSE 1 END;
    END IF;
    IF leases > 0 THEN
        room := least(room, leases - (SELECT count(*) FROM {OF_KEY} AND m.state || '' = 'locked'));
    END IF;
    RETURN greatest(room, 0);
END
$$
"""

# A sender changes only its own row. Concurrent senders may admit too many messages, which the next
# claim corrects: it counts the leases under the lock of the queue. At a higher isolation level, a
# sender would take an old turn, or fail because another one has read the same key.
KEY_JOIN = f"""
CREATE OR REPLACE FUNCTION mqlite_key_join() RETURNS trigger LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
DECLARE
    queue TEXT := NEW.queue;
    key TEXT := {KEY.format("NEW.")};
BEGIN
    IF NEW.turn <> 0 OR NEW.state <> 'active' OR NEW.blocked THEN
        RETURN NEW;
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM mqlite_note_key(queue, key);
    ELSIF NOT EXISTS (SELECT FROM {WAITING})
       AND (SELECT count(*) FROM ({ADMITTED}) AS admitted) < mqlite_key_room(queue, key, 1) THEN
        NEW.turn := (SELECT last_turn FROM mqlite_queues WHERE name = queue);
    ELSE
        PERFORM mqlite_note_key(queue, key);
    END IF;
    RETURN NEW;
END
$$
"""

KEY_CHANGE = f"""
CREATE OR REPLACE FUNCTION mqlite_key_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'UPDATE' OR OLD.finished_at = 0 THEN
        PERFORM mqlite_note_key(OLD.queue, {KEY.format("OLD.")});
    END IF;
    RETURN NULL;
END
$$
"""

# Returns the number of notes that it has disposed of. It never waits: the note of a key is written
# again if another transaction holds one of the rows to change. The sort is of one key's first rows.
ADMIT = f"""
CREATE OR REPLACE FUNCTION mqlite_admit(queue TEXT, at_least BIGINT, batch BIGINT) RETURNS BIGINT
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
DECLARE
    notes TID[];
    keys TEXT[];
    key TEXT;
    done BIGINT;
    next_turn BIGINT;
    room BIGINT;
    changes BIGINT[];
    free BIGINT[];
BEGIN
    SELECT last_turn + 1 INTO next_turn FROM mqlite_queues WHERE name = queue
       FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN 0;
    END IF;
    SELECT array_agg(note.ctid), array_agg(DISTINCT note.data_sha256), count(*)
      INTO notes, keys, done
      FROM (SELECT d.ctid, d.data_sha256 FROM mqlite_dedup AS d
             WHERE {IS_NOTE}
             ORDER BY d.key LIMIT batch) AS note;
    IF done = 0 THEN
        RETURN 0;
    END IF;
    DELETE FROM mqlite_dedup WHERE ctid = ANY (notes);
    UPDATE mqlite_queues SET last_turn = next_turn WHERE name = queue;
    FOREACH key IN ARRAY keys LOOP
        room := mqlite_key_room(queue, key, at_least);
        changes := ARRAY(
            SELECT id
              FROM (SELECT id, turn,
                           row_number() OVER (ORDER BY priority DESC, turn = 0, turn, id) AS place
                      FROM ({ADMITTED}
                             UNION ALL
                           (SELECT m.id, m.priority, m.turn FROM {WAITING}
                             ORDER BY m.priority DESC, m.id LIMIT room)) AS first) AS placed
             WHERE (place <= room) = (turn = 0));
        CONTINUE WHEN changes = '{{}}';
        free := ARRAY(SELECT id FROM mqlite_messages WHERE id = ANY (changes)
                         FOR NO KEY UPDATE SKIP LOCKED);
        UPDATE mqlite_messages SET turn = CASE turn WHEN 0 THEN next_turn ELSE 0 END
         WHERE id = ANY (free) AND state || '' = 'active' AND blocked IS NOT TRUE;
        IF cardinality(free) < cardinality(changes) THEN
            PERFORM mqlite_note_key(queue, key);
            done := done - 1;
        END IF;
    END LOOP;
    RETURN done;
END
$$
"""

NEXT_ADMITTED = """SELECT m.id, m.priority, m.limit_key FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id"""

# Returns the result of mqlite_admit(), and the admitted messages in claim order as JSON.
NEXT_TURNS = f"""
CREATE OR REPLACE FUNCTION mqlite_next_turns(
    queue TEXT, at_least BIGINT, batch BIGINT, wanted BIGINT, now BIGINT,
    OUT done BIGINT, OUT candidates TEXT)
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    done := mqlite_admit(queue, at_least, batch);
    SELECT coalesce(json_agg(json_build_array(id, priority, limit_key, (
               SELECT count(*) FROM {OF_KEY.replace("= key", "= 'key:' || next.limit_key")}
                  AND m.state || '' = 'locked'))), '[]')
      INTO candidates
      FROM ({NEXT_ADMITTED} LIMIT wanted FOR NO KEY UPDATE SKIP LOCKED) AS next;
END
$$
"""

TO_ADOPT = """SELECT id FROM (SELECT m.id, m.turn FROM mqlite_messages AS m
                              WHERE m.queue = queue AND m.state = 'active' AND NOT m.blocked
                              ORDER BY m.priority DESC, m.id LIMIT 100) AS front
              WHERE turn IS NULL"""

# Setting `state` fires the trigger that notes the key.
ADOPT = f"""
CREATE OR REPLACE FUNCTION mqlite_adopt(queue TEXT) RETURNS BOOLEAN LANGUAGE plpgsql
{PINNED} AS $$
#variable_conflict use_variable
BEGIN
    UPDATE mqlite_messages SET turn = 0, state = state
     WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                            WHERE id = ANY (ARRAY({TO_ADOPT})) AND turn IS NULL
                              FOR NO KEY UPDATE SKIP LOCKED));
    RETURN FOUND;
END
$$
"""

MAY_HAVE_TURN = f"""
CREATE OR REPLACE FUNCTION mqlite_may_have_turn(queue TEXT, now BIGINT) RETURNS BOOLEAN
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN EXISTS ({NEXT_ADMITTED})
        OR EXISTS (SELECT FROM mqlite_dedup AS d WHERE {IS_NOTE})
        OR EXISTS ({TO_ADOPT});
END
$$
"""


def _changed(function: str, changes: dict[str, str]) -> str:
    for old, new in changes.items():
        assert old in function, old  # noqa: S101 - released migrations never change
        function = function.replace(old, new)
    return function


# An overload with `limit_key`. Processes of the previous release go on calling the other one.
ENQUEUE = _changed(
    before.ENQUEUE,
    {
        "unique_key TEXT,": "unique_key TEXT, limit_key TEXT,",
        "    line TEXT;": "    turn BIGINT;\n    line TEXT;",
        "q.default_ttl_ms\n": f"q.default_ttl_ms,\n           CASE WHEN {TAKES_TURNS} THEN 0 END\n",
        "dedup_window, default_ttl\n": "dedup_window, default_ttl, turn\n",
        "priority <> 0)\n": "priority <> 0)\n       OR (limit_key IS NOT NULL AND turn IS NULL)\n",
        "properties, body)": "properties, body, limit_key, turn)",
        "properties::json, body)": "properties::json, body, limit_key, turn)",
    },
)

# The round trip of migration 0005 declines these queues, as it does those with other limits.
CLAIMABLE = _changed(before.CLAIMABLE, {"rate_count > 0": f"rate_count > 0 OR {TAKES_TURNS}"})

COMPLETE_AND_CLAIM = _changed(
    before.COMPLETE_AND_CLAIM, {before.UNLIMITED: f"{before.UNLIMITED} AND NOT {TAKES_TURNS}"}
)

TRIGGERS = [
    f"""
    CREATE OR REPLACE TRIGGER mqlite_key_{name} {event} ON mqlite_messages FOR EACH ROW
      WHEN ({row}.turn IS NOT NULL) EXECUTE FUNCTION mqlite_key_{function}()
    """
    for name, event, row, function in (
        ("join", "BEFORE INSERT", "NEW", "join"),
        ("change", "AFTER UPDATE OF state, blocked", "NEW", "change"),
        ("leave", "AFTER DELETE", "OLD", "change"),
    )
]

QUEUES = _add_columns("mqlite_queues", QUEUE_COLUMNS)

MESSAGES = [
    *_add_columns("mqlite_messages", MESSAGE_COLUMNS),
    *INDEXES,
    *(NOTE_KEY, KEY_ROOM, KEY_JOIN, KEY_CHANGE, ADMIT, NEXT_TURNS, ADOPT, MAY_HAVE_TURN),
    *(ENQUEUE, CLAIMABLE, COMPLETE_AND_CLAIM),
    *TRIGGERS,
]

DROP_QUEUES = [f"ALTER TABLE mqlite_queues DROP COLUMN IF EXISTS {name}" for name in QUEUE_COLUMNS]

DROP_MESSAGES = [
    before.CLAIMABLE,
    before.COMPLETE_AND_CLAIM,
    f"""
    DROP FUNCTION IF EXISTS
                  mqlite_next_turns, mqlite_admit, mqlite_key_change, mqlite_key_join,
                  mqlite_key_room, mqlite_note_key, mqlite_adopt, mqlite_may_have_turn,
                  mqlite_enqueue(TEXT, BYTEA, TEXT, {"BIGINT, " * 5}{"TEXT, " * 8}BIGINT, BOOLEAN)
    CASCADE
    """,
    *(f"ALTER TABLE mqlite_messages DROP COLUMN IF EXISTS {name}" for name in MESSAGE_COLUMNS),
    DELETE_NOTES,
]

"""Every statement's query plan is pinned, without statistics and with those of ten databases.

A plan that depends on the last ANALYZE may one day scan a million rows under the write lock.
"""

import re

import pytest

from tests.support.plans import (
    POPULATIONS,
    accesses,
    analyzed_database,
    empty_database,
    plan_of,
    reads,
)
from tests.support.statements import statements

# One process builds the databases once, whatever the number of xdist workers.
pytestmark = pytest.mark.xdist_group("plans")

# dbstat is an option of SQLite's build; a statement on it reads the file, and not the messages.
STATEMENTS = {name: s for name, s in statements().items() if "FROM dbstat" not in s.sql}
ON_MESSAGES = {name: s for name, s in STATEMENTS.items() if "mqlite_messages" in s.sql}
LARGE_TABLES = (
    "mqlite_messages",
    "mqlite_settlement_receipts",
    "mqlite_receive_attempts",
    "mqlite_dedup",
)
READS = [
    (name, table) for table in LARGE_TABLES for name, s in STATEMENTS.items() if reads(s.sql, table)
]

BY_ID = "INTEGER PRIMARY KEY (rowid=?)"
HEADS = "INDEX mqlite_messages_active (queue=? AND blocked=?)"
LEASES = "INDEX mqlite_messages_locked (queue=?)"
LIVE_LEASES = "INDEX mqlite_messages_locked (queue=? AND locked_until>?)"
DEAD = "INDEX mqlite_messages_dead (queue=?)"
DEAD_SINCE = "INDEX mqlite_messages_dead (queue=? AND finished_at<?)"
DEAD_AT = "INDEX mqlite_messages_dead (queue=? AND finished_at=? AND id<?)"
DEAD_BETWEEN = "INDEX mqlite_messages_dead (queue=? AND finished_at>? AND finished_at<?)"
KEPT_LONG_ENOUGH = "INDEX mqlite_messages_kept (kept_until<?)"
UNIQUE_KEY = "INDEX mqlite_messages_unique_key (queue=? AND unique_key=?)"
OF_CALL = {BY_ID, "INDEX mqlite_messages_correlation_id (correlation_id=?)"}
ADMITTED = "INDEX mqlite_messages_admitted (queue=?)"
OF_KEY = "INDEX mqlite_messages_key (queue=? AND <expr>=? AND <expr>=? AND {})"
KEY_IN_STATE = OF_KEY.format("turn>?")
KEY_BELOW_TURN = OF_KEY.format("turn>? AND turn<?")
DUE = "INDEX mqlite_messages_scheduled (queue=? AND visible_at<?)"
HELD_WORK = {
    *(BY_ID, HEADS, DUE),
    "INDEX mqlite_messages_head (queue=? AND line=?)",
    "INDEX mqlite_messages_key (queue=?)",
}
EACH_STATE = {
    f"INDEX mqlite_messages_{state} (queue=?)"
    for state in ("active", "locked", "scheduled", "deferred", "dead", "completed")
}

STATS = EACH_STATE | {
    ADMITTED,
    HEADS,
    LIVE_LEASES,
    "INDEX mqlite_messages_dead (queue=? AND finished_at>?)",
    "INDEX mqlite_messages_locked (queue=? AND locked_until<?)",
    "INDEX mqlite_messages_scheduled (queue=? AND visible_at<?)",
}

# How each statement may access messages.
EXPECTED = {
    "calls.GROUPS": {
        BY_ID,
        *(
            f"INDEX mqlite_messages_{s} (queue=?)"
            for s in ("active", "locked", "scheduled", "deferred")
        ),
    },
    "calls.LONGEST_RUNNING": {LEASES, "INDEX mqlite_messages_waiting (queue=? AND line=?)"},
    "calls.BACKLOGS": {LEASES, "INDEX mqlite_messages_active (queue=?)"},
    "calls.SAMPLE": {
        BY_ID,
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority>?)",
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority=? AND id<?)",
    },
    "health.DUE_QUEUES": {
        ADMITTED,
        HEADS,
        LIVE_LEASES,
        "INDEX mqlite_messages_locked (queue=?)",
        "INDEX mqlite_messages_scheduled (queue=? AND visible_at<?)",
    },
    "health.FAILURES": {
        BY_ID,
        DEAD_BETWEEN,
        *(f"INDEX mqlite_messages_{s} (queue=?)" for s in ("active", "locked", "scheduled")),
    },
    "health.FAULTS": {"INDEX mqlite_messages_died (finished_at>? AND finished_at<?)"},
    "health.FAILURES_BY_ID": {BY_ID},
    "health.FOLLOWERS": {
        "INDEX mqlite_messages_waiting (queue=? AND line=?)",
        *(f"INDEX mqlite_messages_{s} (queue=?)" for s in ("scheduled", "deferred")),
    },
    "health.DUE_SINCE": {
        HEADS,
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority>?)",
    },
    "find.ARRIVALS": {"INTEGER PRIMARY KEY (rowid>?)"},
    "find.BROWSE_SIZES": EACH_STATE | {BY_ID},
    "find.MESSAGES_BY_ID": {BY_ID},
    "find.ENVELOPES": {BY_ID},
    "find.FIRST_ID_SINCE": {"INTEGER PRIMARY KEY (rowid>?)"},
    "lookup.PEEK": {"INDEX mqlite_messages_active (queue=?)"},
    "lookup.TOTAL_BYTES": {BY_ID},
    "lookup.FIRST_BEYOND": {BY_ID},
    "lookup.ROWS": {BY_ID},
    "dead_letters.PEEK_DEAD_LETTERS": {DEAD},
    "changes.CANCEL": {BY_ID},
    "retention.KEEP_LONGER": {BY_ID},
    "retention.KEEP_MAIL_RECORDS": OF_CALL,
    "retention.PRUNE_KEYS": OF_CALL,
    "claim.CLAIM": {BY_ID, HEADS},
    "claim.CLAIMABLE": {HEADS},
    "claim.CLAIM_AND_DELETE": {BY_ID, HEADS},
    "claim.CLAIM_DEFERRED": {
        BY_ID,
        "INDEX mqlite_messages_deferred (queue=? AND id=? AND rowid=?)",
        "INDEX mqlite_messages_deferred (queue=? AND id=? AND state=? AND rowid=?)",
    },
    "claim.HAS_GROUPS": {"INDEX mqlite_messages_head (queue=? AND line>?)"},
    "claim.PREFETCH": {
        BY_ID,
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority=? AND id>?)",
    },
    "claim.REPLAY_ATTEMPT": {BY_ID},
    "duplicates.HOLDERS": {UNIQUE_KEY},
    "enqueue.ENQUEUE": {UNIQUE_KEY},
    "enqueue.INSERT_PLAIN": set(),
    "enqueue.ENQUEUE_MANY": set(),
    "explain.AHEAD": {
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority>?)",
        "INDEX mqlite_messages_active (queue=? AND blocked=? AND priority=? AND id<?)",
    },
    "explain.HEAD_OF_GROUP": {"INDEX mqlite_messages_head (queue=? AND line=?)"},
    "explain.NEIGHBOURS": {
        "INTEGER PRIMARY KEY (rowid<?)",
        "INTEGER PRIMARY KEY (rowid>?)",
    },
    "lookup.NEWEST_ID": set(),
    "key_usage.FIRST_OF_KEY": {
        "INDEX mqlite_messages_key (queue=? AND <expr>=? AND <expr>=? AND turn>? AND turn<?)",
        "INDEX mqlite_messages_key (queue=? AND <expr>=? AND <expr>=? AND turn>?)",
    },
    "key_usage.BUSIEST": {
        HEADS,
        "INDEX mqlite_messages_key (queue=? AND <expr>>?)",
        "INDEX mqlite_messages_waiting (queue=? AND line>?)",
    },
    "key_usage.NEXT_OF_KEY": {
        "INDEX mqlite_messages_key (queue=? AND <expr>=? AND <expr>=? AND turn>?)"
    },
    "held_work.DUE_BY_KEY": HELD_WORK,
    "held_work.WITHOUT_END": HELD_WORK,
    "health.FIRST_DUE": {HEADS, DUE},
    "explain.CANDIDATES": {BY_ID},
    "explain.FIRST_ACTIVE": {HEADS},
    "explain.FIRST_ADMITTED": {ADMITTED},
    "find.IDS_BY_STATE": EACH_STATE
    | {"INDEX mqlite_messages_completed (queue=? AND finished_at>?)"},
    "find.DEAD_LETTER_IDS": {"INDEX mqlite_messages_died (finished_at>?)"},
    "find.RETRYING_IDS": {"INDEX mqlite_messages_scheduled (queue=?)"},
    "find.BLOCKED_IDS": {"INDEX mqlite_messages_active (queue=? AND blocked=?)"},
    "find.NEWEST_IDS": {"INTEGER PRIMARY KEY (rowid>? AND rowid<?)"},
    "find.GROUP_IDS": {"INDEX mqlite_messages_group_id (group_id=? AND rowid>? AND rowid<?)"},
    "find.IDENTIFIER_IDS": {
        BY_ID,
        "INDEX mqlite_messages_message_id (message_id=?)",
        "INDEX mqlite_messages_correlation_id (correlation_id=?)",
    },
    "find.SUBJECT_IDS": {"INDEX mqlite_messages_subject (subject>? AND subject<?)"},
    "lookup.TASK_PATHS": {
        "INDEX mqlite_messages_subject (subject>?)",
        "INDEX mqlite_messages_subject (subject=?)",
    },
    "find.TASK_IDS": {"INDEX mqlite_messages_subject (subject=? AND rowid>? AND rowid<?)"},
    "find.SUBJECT_IDS_AMONG": {BY_ID},
    "find.SUBJECT_COUNT": {"INDEX mqlite_messages_subject (subject>? AND subject<?)"},
    "find.IS_DENSE": {"INDEX mqlite_messages_subject (subject>? AND subject<?)"},
    "find.NEARBY_SIZES": {"INTEGER PRIMARY KEY (rowid>?)"},
    "find.HAS_DISTANT": {"INTEGER PRIMARY KEY (rowid>?)"},
    "queues.HAS_ONLY_OWN_KEYS": set(),
    "queues.DELETE_UNUSED": EACH_STATE,
    "find.TASK_IDS_AMONG": {BY_ID},
    "lookup.WITH_MESSAGE_IDS": {"INDEX mqlite_messages_message_id (message_id=?)"},
    "explain.MESSAGE_STATUS": {BY_ID},
    "retention.COMPLETED_TO_PRUNE": {KEPT_LONG_ENOUGH},
    "retention.DEAD_LETTER_BOUNDS": {"INDEX mqlite_messages_dead (queue>?)"},
    "retention.PRUNE_COMPLETED": {BY_ID},
    "lookup.WITH_ANY_SUFFIX": {
        "INDEX mqlite_messages_message_id (message_id=?)",
        "INDEX mqlite_messages_message_id (message_id>? AND message_id<?)",
    },
    "duplicates.PROPERTIES_OF_KEY": {BY_ID},
    "lookup.NEWEST_TASK": {"INDEX mqlite_messages_message_id (message_id=?)"},
    "retention.DEAD_UNTIL": {DEAD_SINCE, DEAD_AT},
    "retention.SIZES_BEFORE": {DEAD_SINCE, DEAD_AT},
    "queues.ORDERED_MESSAGES": EACH_STATE - {"INDEX mqlite_messages_completed (queue=?)"},
    "queue_counts.QUEUE_STATS": STATS,
    "queue_counts.STATS_OF_QUEUE": STATS,
    "queue_counts.BLOCKING_HEADS": {BY_ID, "INDEX mqlite_messages_head (queue=? AND line=?)"},
    "schedules.UNFINISHED_STATE": {BY_ID},
    "sweeps.ACTIVATE_DUE": {BY_ID, "INDEX mqlite_messages_scheduled (queue=? AND visible_at<?)"},
    "sweeps.DEAD_LETTER_TTL_EXPIRED": {BY_ID},
    "sweeps.DELETE_TTL_EXPIRED": {BY_ID},
    "groups.UNFINISHED_GROUPS": {"INDEX mqlite_messages_head (queue=? AND line=?)"},
    "groups.PROMOTE_FIRST": {
        BY_ID,
        "INDEX mqlite_messages_head (queue=? AND line=?)",
        "INDEX mqlite_messages_waiting (queue=? AND line=?)",
    },
    "sweeps.TTL_EXPIRED": {"INDEX mqlite_messages_expiring (expires_at>? AND expires_at<?)"},
    "sweeps.NEXT_EVENT": {
        "INDEX mqlite_messages_expiring (expires_at>?)",
        "INDEX mqlite_messages_locked (queue=?)",
        "INDEX mqlite_messages_scheduled (queue=?)",
    },
    "leases.RELEASE_EXPIRED_LEASES": {
        BY_ID,
        "INDEX mqlite_messages_locked (queue=? AND locked_until<?)",
    },
    "limits.LIMITS": {ADMITTED, HEADS, LEASES, LIVE_LEASES},
    "leases.RELEASE_WORKER": {BY_ID, "INDEX mqlite_messages_locked (queue=?)"},
    "statistics.BUSY_SLOTS": {LEASES},
    "workers.HELD_LEASES": {LEASES},
    "statistics.LAST_FAILURES": {BY_ID},
    "leases.LATE_LEASES": {"INDEX mqlite_messages_locked (queue=? AND locked_until<?)"},
    "claim.CLAIMED_ROW": {BY_ID},
    "dead_letters.COPY_DEAD_LETTERS": {BY_ID},
    "dead_letters.DELETE_COPIED": {BY_ID},
    "dead_letters.COPY_HISTORY": {BY_ID},
    "dead_letters.COUNT_BY_ERROR": {"INDEX mqlite_messages_died (finished_at>?)"},
    "dead_letters.COUNT_BY_ERROR_IN_QUEUE": {DEAD},
    "causes.OF_DEAD_LETTERS": {"INDEX mqlite_messages_died (finished_at>?)"},
    "causes.OF_DEAD_LETTERS_IN_QUEUE": {DEAD},
    "causes.OF_IDS": {BY_ID},
    "changes.ACTIVATE": {BY_ID},
    "changes.BLOCK_HEAD": {"INDEX mqlite_messages_head (queue=? AND line=?)"},
    "changes.DELETE": {BY_ID},
    "changes.LEAVE_KEYS": {BY_ID},
    "changes.MEMBERS": {
        "INDEX mqlite_messages_head (queue=? AND line=?)",
        "INDEX mqlite_messages_waiting (queue=? AND line=?)",
    },
    "changes.MOVE": {BY_ID},
    "changes.MOVE_MARKS": {BY_ID},
    "changes.RESCHEDULE": {BY_ID},
    "changes.SET_PROPERTIES": {BY_ID},
    "dead_letters.IMPORT": set(),
    "retention.PURGE": {BY_ID},
    "dead_letters.DUPLICATES_IN_QUEUE": {BY_ID, UNIQUE_KEY},
    "dead_letters.SKIPPED_DUPLICATES": {BY_ID},
    "dead_letters.REDRIVE": {BY_ID, UNIQUE_KEY},
    "dead_letters.UNGROUPED_DEAD_LETTER": {BY_ID},
    "leases.HELD_LEASE": {BY_ID},
    "leases.INTERRUPT": {BY_ID},
    "leases.RELEASE_LEASE": {BY_ID},
    "leases.ENDED_LEASES": {BY_ID, f"{BY_ID} LEFT-JOIN"},  # SQLite 3.37 omits the suffix
    "changes.DISCARD": {BY_ID},
    "sweeps.FAIL_WAITING": {BY_ID},
    "sweeps.RUN_NOW": {BY_ID},
    "cancellations.OF_LEASES": {BY_ID},
    "cancellations.RECALL": {BY_ID},
    "cancellations.UNBLOCK": {BY_ID},
    "cancellations.UNDO_CLAIM": {BY_ID},
    "leases.HELD": {BY_ID},
    "leases.RENEW": {BY_ID},
    "settle.ABANDON": {BY_ID},
    "settle.BACKOFF": {BY_ID},
    "settle.COMPLETE": {BY_ID},
    "settle.DEFER": {BY_ID},
    "settle.REJECT": {BY_ID},
    "settle.REPLACE_BODY": {BY_ID},
    "settle.UNCLAIM": {BY_ID},
    "settle.RETRY_UNCOUNTED": {BY_ID},
    "settle.PUT_BACK": {BY_ID},
    "leases.SET_PROGRESS": {BY_ID},
    "leases.PROPERTIES": {BY_ID},
    "leases.SAVE_POSITION": {BY_ID},
    "leases.KEEP_POSITION": {BY_ID},
    "leases.KEEP_PROGRESS": {BY_ID},
    "logs.READ": {BY_ID},
    "logs.WRITE": {BY_ID},
    "settle.RETAIN": {BY_ID},
    "queue_counts.OLDEST_ENQUEUED_AT": {
        BY_ID,
        "INDEX mqlite_messages_active (queue=?)",
        "INDEX mqlite_messages_locked (queue=?)",
    },
    "queues.IDS_OF_QUEUE": EACH_STATE,
    "queues.EMPTY_QUEUE": EACH_STATE | {BY_ID},
    "queues.HAS_OTHERS": {
        f"INDEX mqlite_messages_{state} (queue=?)" for state in ("active", "locked", "scheduled")
    },
    "queues.HAS_WORK": EACH_STATE - {"INDEX mqlite_messages_completed (queue=?)"},
    "references.REFERRING_COLUMNS": set(),
    "debounce.BEGIN": {BY_ID},
    "debounce.CUT_RETRIES": {BY_ID},
    "debounce.REPLACE_BLOCKED": {BY_ID},
    "debounce.SUPERSEDE": {BY_ID},
    "debounce.JOIN_GROUP": {BY_ID},
    "debounce.FREE_KEY": {BY_ID},
    "debounce.REPLACE": {BY_ID},
    "lists.FRONT": {HEADS},
    "lists.FRONT_LIKE": {HEADS, BY_ID},
    "lists.FRONT_OF_KEY": {BY_ID, *(OF_KEY.format(f"turn{operator}?") for operator in "<=>")},
    "lists.LOCK_LIST": {BY_ID},
    "lists.WITH_TURN": {ADMITTED},
    "turns.BACKFILL_FRONT": {BY_ID, HEADS},
    "turns.BACKFILL": {BY_ID},
    "turns.HEADS": {HEADS},
    "turns.HOLDING_QUEUES": {HEADS},
    "turns.KEY_OF_HEAD": {"INDEX mqlite_messages_head (queue=? AND line=?)"},
    "turns.START_BACKFILL": EACH_STATE,
    "turns.CANDIDATES": {ADMITTED, KEY_IN_STATE},
    "turns.DEFERRED_CANDIDATES": {BY_ID, KEY_IN_STATE},
    "turns.DELETE_CHOSEN": {BY_ID},
    "turns.FIRST_OF_KEYS": {OF_KEY.format(f"turn{operator}?") for operator in "<=>"},
    "turns.LOCK_CHOSEN": {BY_ID},
    "turns.MAY_HAVE_TURN": {ADMITTED, BY_ID, HEADS},
    "turns.MARK_IN_FLIGHT_DIRTY": {"INDEX mqlite_messages_locked (queue=?)"},
    "turns.RESERVE_NOW": {BY_ID},
    "turns.ACTIVATE_RESERVED": {"INDEX mqlite_messages_scheduled (queue=?)"},
    "turns.TOGGLE_ADMISSION": {BY_ID},
    "turns.TAKE_DIRTY_KEYS": {KEY_IN_STATE, KEY_BELOW_TURN},
    "turns.WAITING_QUEUES": {
        HEADS,
        LEASES,
        "INDEX mqlite_messages_scheduled (queue=? AND visible_at<?)",
    },
    "turns.END_RESERVATION": {BY_ID, KEY_BELOW_TURN},
    "turns.RESERVE": {BY_ID},
    "turns.WITHDRAW": {BY_ID},
    "turns.UNTRACKED": {HEADS, LEASES},
    "turns.FIRST_UNFINISHED": EACH_STATE,
    "turns.NEXT_BATCH": {"INTEGER PRIMARY KEY (rowid>?)"},
}


@pytest.fixture(scope="session")
def databases():
    """A database without statistics, and one with the statistics of each population."""
    made = {population: analyzed_database(population) for population in POPULATIONS}
    made["no statistics"] = empty_database()
    yield made
    for connection in made.values():
        connection.close()


def in_each(databases, look):
    """Return what `look` returns for each database, if it returns anything."""
    return {name: result for name, connection in databases.items() if (result := look(connection))}


def test_each_large_table_is_read_by_a_statement():
    assert {table for _, table in READS} == set(LARGE_TABLES)


@pytest.mark.rule("11.2")
@pytest.mark.parametrize(("name", "table"), READS)
def test_statement_does_not_scan_a_large_table(databases, name, table):
    sql = STATEMENTS[name].sql

    def scan_or_no_access(connection):
        plan = plan_of(connection, sql)
        ways = accesses(plan, sql, table)
        return {"plan": plan} if "SCAN" in ways or not ways else None

    assert in_each(databases, scan_or_no_access) == {}


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT id FROM mqlite_messages WHERE reply_to = 'a'",
        "SELECT id FROM mqlite_messages AS m WHERE reply_to = 'a'",
        "SELECT id FROM mqlite_messages m WHERE reply_to = 'a'",
        "SELECT id FROM mqlite_queues, mqlite_messages AS m WHERE reply_to = name",
        "SELECT id FROM mqlite_queues LEFT JOIN mqlite_messages ON reply_to = name",
        "DELETE FROM mqlite_messages WHERE reply_to = 'a'",
    ],
    ids=["table", "alias", "alias without AS", "comma", "automatic index", "delete"],
)
def test_scan_is_recognized(databases, sql):
    plan = plan_of(databases["no statistics"], sql)

    assert reads(sql, "mqlite_messages")
    assert accesses(plan, sql, "mqlite_messages") == {"SCAN"}


@pytest.mark.sample
@pytest.mark.rule("2.5")
@pytest.mark.rule("13.10")
@pytest.mark.rule("11.2")
@pytest.mark.parametrize("name", [name for name, table in READS if table == "mqlite_messages"])
def test_statement_accesses_messages_by_its_index(databases, name):
    sql = STATEMENTS[name].sql

    def other(connection):
        return accesses(plan_of(connection, sql), sql, "mqlite_messages") - EXPECTED[name]

    assert in_each(databases, other) == {}


@pytest.mark.parametrize(
    "name",
    [
        name
        for name, table in READS
        if table == "mqlite_dedup"
        and name.startswith(("turns.", "key_rules.", "leases.", "limits.", "mail_records."))
    ],
)
def test_dirty_keys_rules_and_mail_records_are_found_by_key(databases, name):
    """The queue alone would also match its deduplication keys."""
    sql = STATEMENTS[name].sql
    allowed = {"PRIMARY KEY (queue=? AND key=?)", "PRIMARY KEY (queue=? AND key>? AND key<?)"}

    def other(connection):
        return accesses(plan_of(connection, sql), sql, "mqlite_dedup") - allowed

    assert in_each(databases, other) == {}


def test_waiting_schedule_is_found_without_a_scan_or_a_sort(databases):
    (sql,) = (s.sql for name, s in STATEMENTS.items() if name.endswith(".ANY_DUE"))

    def slow(connection):
        return [line for line in plan_of(connection, sql) if re.search("SCAN|TEMP B-TREE", line)]

    assert in_each(databases, slow) == {}


@pytest.mark.parametrize("name", ["retention.KEEP_MAIL_RECORDS", "retention.PRUNE_KEYS"])
def test_sweep_of_keys_never_reads_a_whole_queue(databases, name):
    sql = STATEMENTS[name].sql

    def reads_queue(connection):
        return "PRIMARY KEY (queue=?)" in accesses(plan_of(connection, sql), sql, "mqlite_dedup")

    assert in_each(databases, reads_queue) == {}


def test_every_statement_on_messages_has_an_expected_plan():
    assert set(EXPECTED) == set(ON_MESSAGES)


@pytest.mark.rule("11.2")
@pytest.mark.parametrize(
    "name",
    [
        *(name for name in STATEMENTS if name.startswith(("claim.", "turns."))),
        *(
            name
            for name in STATEMENTS
            if name.startswith("find.")
            and name not in ("find.IDENTIFIER_IDS", "find.BROWSE_SIZES", "lookup.NEWEST_TASK")
            and name not in ("find.NEARBY_SIZES", "find.SUBJECT_IDS_AMONG")  # a bounded list
        ),
        "queue_counts.QUEUE_STATS",
        *("lists.FRONT", "lists.WITH_TURN"),
    ],
)
def test_statement_reads_rows_in_index_order_without_sorting(databases, name):
    def sorts(connection):
        plan = plan_of(connection, STATEMENTS[name].sql)
        of_leases = "USE TEMP B-TREE FOR count(DISTINCT)"  # a list counts as one: see COUNT_STARTS
        return [line for line in plan if "TEMP B-TREE" in line and line != of_leases]

    assert in_each(databases, sorts) == {}


def triggers():
    """Return the statements of each trigger, with the columns of NEW and OLD as parameters."""
    connection = empty_database()
    bodies = {}
    rows = connection.execute("SELECT name, sql FROM sqlite_master WHERE type = 'trigger'")
    for name, sql in rows.fetchall():
        body = re.search(r"\bBEGIN\b(.*)\bEND\b", sql, re.DOTALL)[1]
        for number, statement in enumerate(filter(str.strip, body.split(";"))):
            bodies[f"{name}[{number}]"] = re.sub(r"\b(NEW|OLD)\.(\w+)", r":\2", statement)
    connection.close()
    return bodies


TRIGGERS = triggers()
KEY_TRIGGERS = [name for name in TRIGGERS if name.startswith("mqlite_key_")]


def test_triggers_are_found():
    assert len(TRIGGERS) >= 8
    assert len(KEY_TRIGGERS) == 3


@pytest.mark.parametrize("name", KEY_TRIGGERS)
def test_trigger_marks_its_key_dirty_without_reading_messages(databases, name):
    assert not any(reads(TRIGGERS[name], table) for table in LARGE_TABLES)
    assert "SCAN" not in str(plan_of(databases["many queues"], TRIGGERS[name]))


@pytest.mark.parametrize("name", [name for name in TRIGGERS if name not in KEY_TRIGGERS])
def test_trigger_accesses_its_group_by_index(databases, name):
    sql = TRIGGERS[name]
    allowed = {
        BY_ID,
        "INDEX mqlite_messages_head (queue=? AND line=?)",
        "INDEX mqlite_messages_head (queue=? AND line=? AND rowid>?)",
        "INDEX mqlite_messages_waiting (queue=? AND line=?)",
    }

    def other(connection):
        ways = accesses(plan_of(connection, sql), sql, "mqlite_messages")
        return ways - allowed if ways else "no access"

    assert in_each(databases, other) == {}

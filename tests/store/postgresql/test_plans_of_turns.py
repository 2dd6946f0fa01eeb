"""No statement of a queue with keys reads its other keys, whatever the planner knows."""

import re
from contextlib import closing

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.limits.turns import admit_dirty_keys, queues_waiting_for_keys
from tests.store.postgresql.test_plans import FORGET_STATISTICS, LATER, without_triggers
from tests.support.engines import execute
from tests.support.operations import give_back
from tests.support.reads import reads

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
    pytest.mark.rule("27.6"),
]

messages = Message.objects

TABLES = "mqlite_messages, mqlite_dedup"

# The queue has 1,000 admitted keys, 1,000 waiting messages of the key "busy", and for 1,000 keys a
# token bucket of format 5, own limits and a pause. They have too low a priority to be claimed.
FILL = f"""
    INSERT INTO mqlite_messages (queue, state, priority, limit_key, turn, visible_at, enqueued_at,
                                 body)
    SELECT 'jobs', 'active', -1, CASE WHEN n % 2 = 0 THEN 'busy' ELSE n::text END, n % 2, 1, 1,
           repeat('x', 200)::bytea
      FROM generate_series(1, 2000) AS n;
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT 'jobs', 'rate:' || n, '[9, 1000, 0, 0]', 0, {LATER} FROM generate_series(1, 1000) AS n
    ON CONFLICT DO NOTHING;
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT 'jobs', prefix || n, value, 0, {LATER}
      FROM generate_series(3001, 4000) AS n,
           (VALUES ('limits:', '{{"max_in_flight": 2}}'), ('pause:key:', '[[1, null, "", null]]'))
           AS rules (prefix, value)
    ON CONFLICT DO NOTHING
"""


def fill():
    without_triggers(FILL)


def analyze():
    execute(connection, f"ANALYZE {TABLES}")


def empty():
    """Delete the rows and keep their pages, as an old transaction does."""
    without_triggers(
        "DELETE FROM mqlite_messages",
        "DELETE FROM mqlite_dedup",
        f"VACUUM (TRUNCATE false, INDEX_CLEANUP on) {TABLES}",
    )


def add_a_few():
    enqueue_many("jobs", range(3), limit_key="few", priority=-1)


def use_functions():
    """Run the functions and the triggers often enough for the connection to keep their plans."""
    for n in range(3):
        for options in ({"limit_key": "busy"}, {"limit_key": f"key {n}"}, {"group_id": "group"}):
            enqueue("jobs", n, **options)
        claimable("default")
        assert messages.complete_many(messages.claim("jobs", limit=3)) == [True] * 3


def use_statements(clock):
    """Run the statements that use_functions() does not."""
    enqueue_many("jobs", range(24), limit_key="busy")
    for n in range(2):
        enqueue("jobs", n, unique_key="debounced", debounce=1)
    assert len(messages.claim_and_delete("jobs", limit=2)) == 2
    (deferred,) = messages.claim("jobs")
    deferred.defer()
    assert messages.claim_deferred("jobs", [deferred.pk])
    Queue.objects.configure("jobs", rate_per_key="1/s")
    assert all(give_back(*messages.claim("jobs", limit=2)))
    messages.claim("jobs", limit=2)
    assert queues_waiting_for_keys("default") == ["jobs"]
    clock.advance(1)
    enqueue("jobs", None, unique_key="debounced", debounce=1)
    Queue.objects.configure("jobs", rate_per_key="2/s")
    Queue.objects.configure_key("jobs", "busy", rate="5/s")
    queue = Queue.objects.get(name="jobs")
    for scope in ({"key": "busy"}, {"group": "group"}):
        queue.pause(until=1, **scope)
    enqueue("jobs", None, limit_key="costly", group_id="group", cost=5)
    messages.claim("jobs")
    clock.advance(1)
    claimable("default")
    messages.claim("jobs")
    admit_dirty_keys("default", limit=100)


@pytest.fixture
def jobs(clock, make_queue):
    make_queue("jobs", fair=True, max_in_flight_per_key=3, rate_per_key="100/s")
    Queue.objects.configure("jobs", cost_rate="9999/s")
    Queue.objects.configure_key("jobs", "own", max_in_flight=1)
    execute(connection, FORGET_STATISTICS)
    connection.close()  # with its plans


# Each is the past of the tables and of the connection's plans.
HISTORIES = {
    "analyzed while empty": [analyze, use_functions, fill],
    "analyzed with mostly dead rows": [fill, empty, add_a_few, analyze, use_functions, fill],
}
RARER_HISTORIES = {
    "analyzed while full": [fill, analyze, use_functions],
    "never analyzed": [use_functions, fill],
    "analyzed with a few rows": [add_a_few, analyze, use_functions, fill],
    "analyzed with only dead rows": [fill, empty, analyze, use_functions, fill],
}


@pytest.mark.parametrize(
    "history",
    [*HISTORIES, *(pytest.param(name, marks=pytest.mark.exhaustive) for name in RARER_HISTORIES)],
)
def test_statements_read_few_rows(jobs, clock, history):
    for step in (HISTORIES | RARER_HISTORIES)[history]:
        step()

    with reads() as statements:
        use_functions()
        use_statements(clock)

    # A settle may scan a table as small as this one; test_plans.py covers it.
    # The reaper searches the backlog for untracked messages.
    own = [
        read
        for read in statements
        if not re.search("AS finished|turn IS NULL AND blocked", read.sql)
    ]
    assert {read.sql: read.rows for read in own if read.rows > 500} == {}


def test_functions_are_never_compiled(jobs):
    """A sort that `enable_sort = off` cannot avoid would exceed any threshold for JIT."""
    plans = []
    connection.ensure_connection()
    with closing(connection):
        connection.connection.add_notice_handler(
            lambda notice: plans.append(notice.message_primary)
        )
        execute(
            connection,
            """LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0;
               SET auto_explain.log_nested_statements = on; SET auto_explain.log_level = notice;
               SET auto_explain.log_settings = on; SET jit = on""",
        )

        use_functions()

    pinned = [plan for plan in plans if "enable_sort = 'off'" in plan]
    assert any("Sort Key" in plan for plan in pinned)
    assert [plan for plan in pinned if "jit = 'off'" not in plan] == []  # for servers without JIT
    assert [plan for plan in plans if "JIT:" in plan] == []

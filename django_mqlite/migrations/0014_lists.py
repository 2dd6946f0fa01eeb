"""Count a list as one lease of its key, and read the first messages of lists. No table changes."""

from django.db import migrations

from . import _0013_postgresql
from ._0005_postgresql import PINNED
from ._0007_postgresql import OF_KEY
from ._0013_going_back import AddQuotas

# As COUNT_STARTS in store/base/rules.py.
STARTS = """count(DISTINCT CASE WHEN m.lock_token LIKE '%+%'
                                  THEN rtrim(m.lock_token, '0123456789abcdef')
                                  ELSE m.lock_token END)"""

KEY_ROOM = f"""
CREATE OR REPLACE FUNCTION mqlite_key_room(queue TEXT, key TEXT, at_least BIGINT) RETURNS BIGINT
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    room BIGINT;
    leases BIGINT;
    has_rate BOOLEAN;
    has_rules BOOLEAN;
    own JSONB;
BEGIN
    SELECT CASE WHEN fair THEN least(at_least, 64) ELSE 64 END, max_in_flight_per_key,
           key_rate_count > 0 OR key_cost_rates <> '', has_key_rules
      INTO room, leases, has_rate, has_rules
      FROM mqlite_queues WHERE name = queue;
    IF key NOT LIKE 'key:%' THEN
        RETURN room;
    END IF;
    IF has_rules THEN
        IF mqlite_rule(queue, 'pause:' || key) IS NOT NULL THEN
            RETURN 0;
        END IF;
        own := coalesce(mqlite_rule(queue, 'limits:' || substr(key, 5)), '{{}}');
        leases := coalesce((own ->> 'max_in_flight')::bigint, leases);
        has_rate := has_rate OR own ? 'rates' OR own ? 'cost_rates';
    END IF;
    IF has_rate THEN
        PERFORM FROM {OF_KEY}
            AND m.state || '' = 'scheduled' AND m.turn < 0 AND m.turn = -m.visible_at LIMIT 1;
        room := CASE WHEN FOUND THEN 0 ELSE 1 END;
    END IF;
    IF leases > 0 THEN
        room := least(room, leases - (SELECT {STARTS}
                                        FROM {OF_KEY} AND m.state || '' = 'locked'));
    END IF;
    RETURN greatest(room, 0);
END
$$
"""

NEXT_CANDIDATES = f"""
CREATE OR REPLACE FUNCTION mqlite_next_candidates(
    queue TEXT, at_least BIGINT, batch BIGINT, wanted BIGINT, now BIGINT,
    OUT done BIGINT, OUT candidates TEXT)
LANGUAGE plpgsql {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    done := mqlite_admit(queue, at_least, batch);
    SELECT coalesce(json_agg(json_build_array(id, priority, limit_key, (
               SELECT {STARTS} FROM mqlite_messages AS m
                WHERE m.queue = queue
                  AND coalesce('key:' || m.limit_key, 'group:' || m.line, '')
                      = 'key:' || next.limit_key
                  AND m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked
                  AND m.state || '' = 'locked'), group_id, cost, size)), '[]')
      INTO candidates
      FROM (SELECT m.id, m.priority, m.limit_key, m.group_id, m.cost, length(m.body) AS size
              FROM mqlite_messages AS m
             WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > now)
             ORDER BY m.priority DESC, m.turn, m.id
             LIMIT wanted FOR NO KEY UPDATE SKIP LOCKED) AS next;
END
$$
"""

# With outdated statistics, plain statements might sort the whole backlog of the queue or the key.
FRONT = f"""
CREATE OR REPLACE FUNCTION mqlite_front(queue TEXT, wanted BIGINT, now BIGINT)
RETURNS BIGINT[] LANGUAGE plpgsql STABLE {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN ARRAY(SELECT m.id FROM mqlite_messages AS m
                  WHERE m.queue = queue AND m.state = 'active' AND NOT m.blocked
                    AND (m.expires_at = 0 OR m.expires_at > now)
                  ORDER BY m.priority DESC, m.id LIMIT wanted);
END
$$
"""

WITH_TURN = f"""
CREATE OR REPLACE FUNCTION mqlite_with_turn(queue TEXT, wanted BIGINT, now BIGINT)
RETURNS BIGINT[] LANGUAGE plpgsql STABLE {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN ARRAY(SELECT m.id FROM mqlite_messages AS m
                  WHERE m.queue = queue AND m.turn <> 0 AND m.state || '' = 'active'
                    AND NOT m.blocked AND (m.expires_at = 0 OR m.expires_at > now)
                  ORDER BY m.priority DESC, m.turn, m.id LIMIT wanted);
END
$$
"""

ACTIVE = f"""SELECT m.id FROM {OF_KEY}
               AND m.state || '' = 'active' AND (m.expires_at = 0 OR m.expires_at > now)"""

FRONT_OF_KEY = f"""
CREATE OR REPLACE FUNCTION mqlite_front_of_key(queue TEXT, key TEXT, wanted BIGINT, now BIGINT)
RETURNS BIGINT[] LANGUAGE plpgsql STABLE {PINNED} AS $$
#variable_conflict use_variable
BEGIN
    RETURN ARRAY({ACTIVE} AND m.turn < (SELECT 0)
                  UNION ALL
                 {ACTIVE} AND m.turn > (SELECT 0)
                  UNION ALL
                ({ACTIVE} AND m.turn = 0
                  ORDER BY m.priority DESC, m.id LIMIT wanted));
END
$$
"""


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0013_costs")]
    operations = [
        AddQuotas(  # which refuses to go back before any part of format 6 is undone
            sql={
                "sqlite": [],
                "postgresql": [KEY_ROOM, NEXT_CANDIDATES, FRONT, WITH_TURN, FRONT_OF_KEY],
            },
            reverse_sql={
                "sqlite": [],
                "postgresql": [
                    "DROP FUNCTION IF EXISTS mqlite_front, mqlite_with_turn, mqlite_front_of_key",
                    _0013_postgresql.KEY_ROOM,
                    _0013_postgresql.NEXT_CANDIDATES,
                ],
            },
        ),
    ]

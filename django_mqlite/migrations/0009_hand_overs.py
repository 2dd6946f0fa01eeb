"""Let a completion on PostgreSQL store its successors. No table is changed or locked."""

from django.db import migrations

from . import _0005_postgresql
from ._vendor_sql import RunVendorSQL

# `leases` maps each id to [token, retention, result, queue]. Hand-overs also have a new body, and
# are under the key "hand_overs": the function of migration 0005 does not find them there, so it
# refuses them instead of dropping their "successors". Bodies are in Base64.
#
# Returns false and changes nothing if it would have to wait, or a queue might refuse a successor.
COMPLETE = """
CREATE OR REPLACE FUNCTION mqlite_complete(ids BIGINT[], leases JSONB) RETURNS BOOLEAN
LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    successors JSONB := coalesce(leases -> 'successors', '[]');
    new JSONB;
    held BIGINT[];
    tokens TEXT[];
    queues TEXT[];
    retains BIGINT[];
    deleted BIGINT[];
    now BIGINT;
BEGIN
    IF leases ? 'hand_overs' THEN
        leases := (leases - 'successors') || (leases -> 'hand_overs');
    END IF;
    FOR place IN 0 .. jsonb_array_length(successors) - 1 LOOP
        new := successors -> place;
        PERFORM FROM mqlite_queues
          WHERE name = new ->> 'queue' AND ordering_mode = 'standard' AND dedup_window_ms = 0
            AND pg_try_advisory_xact_lock_shared(1836149764, mqlite_bucket(new ->> 'queue', ''))
            FOR KEY SHARE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
    END LOOP;

    SELECT array_agg(id), array_agg(lock_token), array_agg(queue), array_agg(retain),
           array_agg(id) FILTER (WHERE retain = 0)
      INTO held, tokens, queues, retains, deleted
      FROM (SELECT id, lock_token, queue,
                   coalesce((leases -> id::text ->> 1)::bigint,
                            (SELECT retain_completed_ms FROM mqlite_queues WHERE name = queue))
                   AS retain
              FROM mqlite_messages
             WHERE id = ANY (ids) AND lock_token = leases -> id::text ->> 0
               AND queue || '' = leases -> id::text ->> 3 AND locked_until > mqlite_now()
               AND (line IS NULL OR mqlite_try_lock(1836149761, queue, line))
               FOR UPDATE SKIP LOCKED) AS live;
    IF cardinality(held) IS DISTINCT FROM cardinality(ids) THEN
        RETURN false;
    END IF;

    now := mqlite_now();
    IF deleted IS NOT NULL THEN
        DELETE FROM mqlite_messages WHERE id = ANY (deleted);
    END IF;
    IF deleted IS DISTINCT FROM held THEN
        UPDATE mqlite_messages
           SET state = 'completed', finished_at = now,
               kept_until = now + retains[array_position(held, id)],
               result = (leases -> id::text ->> 2)::json, lock_token = NULL, locked_until = 0,
               body = coalesce(decode(leases -> id::text ->> 4, 'base64'), body)
         WHERE id = ANY (held);
    END IF;
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    SELECT unnest(held), unnest(tokens), unnest(queues), 'complete', '', now + 1800000;

    FOR place IN 0 .. jsonb_array_length(successors) - 1 LOOP
        new := successors -> place;
        IF mqlite_enqueue(
               new ->> 'queue', decode(new ->> 'body', 'base64'), new ->> 'content_type',
               (new ->> 'delay_ms')::bigint, (new ->> 'visible_at')::bigint,
               (new ->> 'ttl_ms')::bigint, (new ->> 'priority')::bigint,
               (new ->> 'max_delivery_count')::bigint, new ->> 'message_id',
               new ->> 'correlation_id', new ->> 'reply_to', new ->> 'group_id', new ->> 'subject',
               new ->> 'properties', new ->> 'unique_key', new ->> 'limit_key', now, false) IS NULL
        THEN
            RAISE 'a successor was refused by its queue';
        END IF;
    END LOOP;
    RETURN true;
END
$$
"""


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0008_search_path")]
    operations = [
        RunVendorSQL(
            sql={"sqlite": [], "postgresql": [COMPLETE]},
            reverse_sql={"sqlite": [], "postgresql": [_0005_postgresql.COMPLETE]},
        ),
    ]

"""Read the facts that explain why a message has not run: its status, its line, its neighbours."""

from ...message.task_properties import WORKFLOW_ROLE
from ..base.sqlite import ERRORS, SQLite
from ..base.statement import Statement
from ..common import explain as common


class Explain(SQLite, common.Explain):
    MESSAGE_STATUS = Statement(f"""
        SELECT m.id, m.queue, m.state, m.priority, m.line, m.blocked, m.group_id, m.visible_at,
               m.enqueued_at, m.expires_at, m.locked_until, m.locked_by, m.delivery_count,
               coalesce(nullif(m.max_delivery_count, 0), q.max_delivery_count),
               m.finished_at, m.dead_letter_reason, m.dead_letter_description,
               m.errors IS NOT NULL, m.error_class,
               CAST(json_extract({ERRORS}, '$[#-1].message') AS TEXT),
               q.paused, q.dead_letter_on_expire, m.kept_until, m.uncounted_retries,
               instr(m.properties, '"{WORKFLOW_ROLE}"') > 0, m.limit_key, m.turn,
               CASE WHEN m.unique_key IS NULL THEN 0 ELSE m.debounce_until END,
               m.content_type, m.reply_to, m.subject
          FROM mqlite_messages AS m
         CROSS JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id = %(id)s
    """)

    # The message that the others of its line wait for. Served by mqlite_messages_head (queue,
    # line), which has one entry per line.
    HEAD_OF_LINE = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND blocked = 0
           AND line IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id): one bounded range for
    # the higher priorities and one for the lower ids of the same priority.
    AHEAD = Statement("""
        SELECT (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND blocked = 0
                           AND priority > %(priority)s
                         LIMIT %(limit)s))
             + (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND blocked = 0
                           AND priority = %(priority)s AND id < %(id)s
                         LIMIT %(limit)s))
    """)

    IDS_HAVE_GAPS = False
    """A transaction that is rolled back gives its ids back."""

    # sqlite_sequence has one row per table with AUTOINCREMENT, so a scan of it is cheap.
    NEWEST_ID = Statement("SELECT seq FROM sqlite_sequence WHERE name = 'mqlite_messages'")

"""Read the facts that explain why a message has not run: its status, its line, its neighbours."""

import json

from ...message.task_properties import WORKFLOW_ROLE
from ..base.postgresql import PostgreSQL
from ..base.rows import MessageStatus
from ..base.statement import Statement
from ..common import explain as common


class Explain(PostgreSQL, common.Explain):
    # The message of the error is selected as JSON, because PostgreSQL has no text for U+0000.
    MESSAGE_STATUS = Statement(f"""
        SELECT m.id, m.queue, m.state, m.priority, m.line, m.blocked, m.group_id, m.visible_at,
               m.enqueued_at, m.expires_at, m.locked_until, m.locked_by, m.delivery_count,
               coalesce(nullif(m.max_delivery_count, 0), q.max_delivery_count),
               m.finished_at, m.dead_letter_reason, m.dead_letter_description,
               m.errors IS NOT NULL, m.error_class,
               (CASE jsonb_typeof(m.errors) WHEN 'array' THEN m.errors -> -1 ELSE m.errors END
                    -> 'message')::text,
               q.paused, q.dead_letter_on_expire, m.kept_until, m.uncounted_retries,
               strpos(m.properties::text, '"{WORKFLOW_ROLE}"') > 0, m.limit_key, m.turn,
               CASE WHEN m.unique_key IS NULL THEN 0 ELSE m.debounce_until END,
               m.content_type, m.reply_to, m.subject
          FROM mqlite_messages AS m
          JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id = %(id)s
    """)

    def message_status(self, id: int) -> MessageStatus | None:
        status = super().message_status(id)
        return status and status._replace(error_message=_as_text(status.error_message))

    # The message that the others of its line wait for. Served by mqlite_messages_head (queue,
    # line), which has one entry per line.
    HEAD_OF_LINE = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND NOT blocked
           AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id): one bounded range for
    # the higher priorities and one for the lower ids of the same priority.
    AHEAD = Statement("""
        SELECT (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND NOT blocked
                           AND priority > %(priority)s
                         LIMIT %(limit)s) AS higher)
             + (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND NOT blocked
                           AND priority = %(priority)s AND id < %(id)s
                         LIMIT %(limit)s) AS earlier)
    """)

    IDS_HAVE_GAPS = True
    """An id is taken when a message is stored, also by a transaction that is rolled back later."""

    NEWEST_ID = Statement(
        "SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM mqlite_messages_id_seq"
    )


def _as_text(document: str | None) -> str | None:
    """Return the JSON string as text, and any other document as its JSON."""
    if document is None or document == "null":
        return None
    return str(json.loads(document)) if document.startswith('"') else document

"""Count the unfinished calls of tasks."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import calls as common

# The inner LIMIT changes no result. Without it, the planner expects to read a tenth of a large
# backlog, and that estimate triggers JIT compilation.
GROUPS_TEXT = common.groups_text(
    f"""CROSS JOIN LATERAL (
            SELECT id, subject, content_type, reply_to, uncounted_retries
              FROM (SELECT id, subject, content_type, reply_to, uncounted_retries
                      {common.IN_ORDER} LIMIT 1 + %(limit)s) AS bounded
             LIMIT {common.SHARE}) AS m"""
)
BACKLOGS_TEXT = common.BACKLOGS.format(pairs="json_agg(json_build_array(period, messages))::text")


class Calls(PostgreSQL, common.Calls):
    GROUPS = Statement(GROUPS_TEXT)
    BACKLOGS = Statement(BACKLOGS_TEXT)

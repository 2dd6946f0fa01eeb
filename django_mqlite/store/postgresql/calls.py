"""Count the unfinished calls of tasks."""

from ..common import calls as common
from ..statement import Statement
from .base import PostgreSQL

GROUPS_TEXT = common.groups_text(
    f"""CROSS JOIN LATERAL (SELECT id, subject, content_type, reply_to, uncounted_retries
                  {common.FIRST}) AS m"""
)


class Calls(PostgreSQL, common.Calls):
    GROUPS = Statement(GROUPS_TEXT)

"""Count the unfinished calls of tasks."""

from ..common import calls as common
from .base import PostgreSQL


class Calls(PostgreSQL, common.Calls):
    GROUPS = common.groups_statement(
        f"""CROSS JOIN LATERAL (SELECT id, subject, content_type, reply_to, uncounted_retries
                  {common.FIRST}) AS m"""
    )

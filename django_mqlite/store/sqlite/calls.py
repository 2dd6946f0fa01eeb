"""Count the unfinished calls of tasks."""

from ..common import calls as common
from ..statement import Statement
from .base import SQLite

GROUPS_TEXT = common.groups_text(
    f"""CROSS JOIN mqlite_messages AS m NOT INDEXED
             ON m.id IN (SELECT id {common.IN_ORDER} LIMIT {common.SHARE})"""
)
BACKLOGS_TEXT = common.BACKLOGS.format(pairs="json_group_array(json_array(period, messages))")


class Calls(SQLite, common.Calls):
    GROUPS = Statement(GROUPS_TEXT)
    BACKLOGS = Statement(BACKLOGS_TEXT)

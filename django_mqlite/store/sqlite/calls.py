"""Count the unfinished calls of tasks."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import calls as common

GROUPS_TEXT = common.groups_text(
    f"""CROSS JOIN mqlite_messages AS m NOT INDEXED
             ON m.id IN (SELECT id {common.IN_ORDER} LIMIT {common.SHARE})"""
)
BACKLOGS_TEXT = common.BACKLOGS.format(pairs="json_group_array(json_array(period, messages))")


class Calls(SQLite, common.Calls):
    GROUPS = Statement(GROUPS_TEXT)
    BACKLOGS = Statement(BACKLOGS_TEXT)

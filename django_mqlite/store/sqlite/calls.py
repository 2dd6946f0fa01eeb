"""Count the unfinished calls of tasks."""

from ..common import calls as common
from ..statement import Statement
from .base import SQLite

GROUPS_TEXT = common.groups_text(
    f"""CROSS JOIN mqlite_messages AS m NOT INDEXED
             ON m.id IN (SELECT id {common.IN_ORDER} LIMIT {common.SHARE})"""
)


class Calls(SQLite, common.Calls):
    GROUPS = Statement(GROUPS_TEXT)

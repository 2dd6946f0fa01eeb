"""Count the unfinished calls of tasks."""

from ..common import calls as common
from .base import SQLite


class Calls(SQLite, common.Calls):
    GROUPS = common.groups_statement(
        f"CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id IN (SELECT id {common.FIRST})"
    )

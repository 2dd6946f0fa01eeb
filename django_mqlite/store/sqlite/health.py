"""Find the messages that have failed."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import health as common

FAILURES_TEXT = common.failures_text(
    "CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id IN (SELECT id {rows} LIMIT {limit})",
    failure_times="""
        CASE WHEN json_valid(errors) THEN json_extract(errors, '$[0].failed_at') END,
        CASE WHEN json_valid(errors) THEN json_extract(errors, '$[#-1].failed_at') END""",
)


class Health(SQLite, common.Health):
    FAILURES = Statement(FAILURES_TEXT)

    def avoid_jit(self) -> None:
        """Do nothing: SQLite has no such compiler."""

"""Find the messages that have failed."""

from ..common import health as common
from ..statement import Statement
from .base import SQLite


class Health(SQLite, common.Health):
    FAILURES = Statement(
        common.failures_text(
            """CROSS JOIN mqlite_messages AS m NOT INDEXED
                       ON m.id IN (SELECT id {rows} LIMIT {limit})""",
            first_failure="""CASE WHEN json_valid(m.errors)
                                  THEN json_extract(m.errors, '$[0].failed_at') END""",
        )
    )

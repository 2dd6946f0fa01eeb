"""Find the messages that have failed."""

from ..common import health as common
from ..statement import Statement
from .base import PostgreSQL


class Health(PostgreSQL, common.Health):
    # The inner LIMIT avoids JIT compilation, as in calls.py.
    FAILURES = Statement(
        common.failures_text(
            """CROSS JOIN LATERAL (SELECT * FROM (SELECT * {rows} LIMIT 1 + %(limit)s) AS bounded
                                    LIMIT {limit}) AS m""",
            first_failure="m.errors -> 0 ->> 'failed_at'",
        )
    )

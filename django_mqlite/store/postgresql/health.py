"""Find the messages that have failed."""

from ..common import health as common
from ..statement import Statement
from .base import PostgreSQL

COLUMNS = """id, subject, content_type, reply_to, properties, state, delivery_count,
             uncounted_retries, enqueued_at, visible_at, finished_at, errors, error_class,
             dead_letter_reason"""

# The inner LIMIT changes no result, but avoids JIT compilation: see calls.py.
FAILURES_TEXT = common.failures_text(
    f"""CROSS JOIN LATERAL (
            SELECT {COLUMNS} FROM (SELECT {COLUMNS} {{rows}} LIMIT 1 + %(limit)s) AS bounded
             LIMIT {{limit}}) AS m""",
    first_failure="m.errors -> 0 ->> 'failed_at'",
)


class Health(PostgreSQL, common.Health):
    FAILURES = Statement(FAILURES_TEXT)

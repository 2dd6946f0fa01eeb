"""Find the messages that have failed."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import health as common

FAILURES_TEXT = common.failures_text(
    """CROSS JOIN LATERAL (
           SELECT id, subject, content_type, reply_to, properties, state, delivery_count,
                  uncounted_retries, enqueued_at, visible_at, finished_at, errors, error_class,
                  dead_letter_reason
             {rows} LIMIT {limit}) AS m""",
    failure_times="m.errors -> 0 ->> 'failed_at', m.errors -> -1 ->> 'failed_at'",
)


class Health(PostgreSQL, common.Health):
    FAILURES = Statement(FAILURES_TEXT)

    # The planner assumes hundreds of queues, each with all messages, and would spend up to 0.4 s on
    # compiling statements that take a few milliseconds.
    AVOID_JIT = Statement("SET LOCAL jit = off")

    def avoid_jit(self) -> None:
        self.AVOID_JIT.run(self.connection)

"""Record the forms of the admin that have had an effect, so that none has it twice."""

from ..transactions import write_transaction
from .store.submissions import submissions_store

KEPT_MS = 86_400_000


def add_submission(using: str, key: str, value: str) -> bool:
    """Store a record in the caller's transaction; return False if the key already has one."""
    with write_transaction(using) as (connection, now):
        store = submissions_store(connection)
        return store.ADD_SUBMISSION.run(connection, key=key, value=value, now=now) > 0


def finish_submission(using: str, key: str, value: str) -> None:
    """Replace the value of a record, and delete the records that are older than a day."""
    with write_transaction(using) as (connection, now):
        store = submissions_store(connection)
        store.FINISH_SUBMISSION.run(connection, key=key, value=value)
        store.PRUNE_SUBMISSIONS.run(connection, before=now - KEPT_MS)

"""The error of a transaction that PostgreSQL cancels."""

from django.db import OperationalError

from ..exceptions import MqliteError


class TransactionConflict(MqliteError, OperationalError):
    """PostgreSQL has cancelled the transaction because of another one, usually a deadlock.

    Nothing of the transaction was written. Most operations repeat a transaction of their own. The
    caller's transaction can only be repeated by the caller.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        super().__init__(
            f"PostgreSQL cancelled the transaction because it conflicts with another one "
            f"({reason}). Nothing was written: repeat the whole atomic() block. Transactions that "
            "enqueue to several groups conflict less often if each uses one enqueue_many()."
        )

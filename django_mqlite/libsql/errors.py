"""The errors of a request to the server. Each says whether anything may have been written."""

from django.db import OperationalError

from ..exceptions import MqliteError


class RequestFailed(MqliteError, OperationalError):
    """Base class of the errors of the network or the server, as opposed to those of a statement."""


class ServerUnavailable(RequestFailed):
    """The libSQL server cannot be reached, or refuses the request. Nothing was written."""


class TransactionLost(RequestFailed):
    """The libSQL server has ended the transaction. Nothing of it was written."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"The transaction on the libSQL server has ended: {reason}. Nothing of it was written."
        )


class TransactionTooLarge(TransactionLost):
    """The transaction has used up its time with many requests, so a retry would do the same."""


class OutcomeUnknown(RequestFailed):
    """The libSQL server's reply to a commit was lost, so the write may or may not be stored."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"The libSQL server may or may not have committed the write: {reason}. Check whether "
            "it is stored before you repeat it."
        )

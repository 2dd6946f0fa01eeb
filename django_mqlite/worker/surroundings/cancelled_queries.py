"""Let a query that a time limit or a discard has cancelled raise the interruption itself.

With the database's error, the handler would enter its `except` and `finally` blocks, and the
interruption would then abort them.
"""

from collections.abc import Callable
from types import TracebackType

from django.db import OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import DatabaseErrorWrapper

from .safe_moments import is_protected


class CancellableCalls(DatabaseErrorWrapper):
    """A connection's `wrap_database_errors`, which Django enters for each call of the driver."""

    wrapper: BaseDatabaseWrapper

    def __init__(self, connection: BaseDatabaseWrapper, raise_due: Callable[[], None]) -> None:
        super().__init__(connection)
        self._raise_due = raise_due

    def __exit__(
        self,
        error_class: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if traceback is None:
            return
        try:
            super().__exit__(error_class, error, traceback)
        except OperationalError:
            if not is_protected(traceback.tb_frame):  # atomic() rolls back after a failed COMMIT
                self._raise_due()
            raise

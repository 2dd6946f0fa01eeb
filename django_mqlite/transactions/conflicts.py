"""The error of a transaction that PostgreSQL cancels, and its retry."""

import random
import time
from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from django.db import OperationalError, connections

from ..exceptions import MqliteError

P = ParamSpec("P")
S = TypeVar("S")
R = TypeVar("R")

ATTEMPTS = 5
MAX_PAUSE = 0.1
"""Seconds."""


class TransactionConflict(MqliteError, OperationalError):
    """PostgreSQL has cancelled the transaction because of another one, usually a deadlock.

    Nothing of the transaction was written. Most verbs repeat a transaction of their own. The
    caller's transaction can only be repeated by the caller.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        super().__init__(
            f"PostgreSQL cancelled the transaction because it conflicts with another one "
            f"({reason}). Nothing was written: repeat the whole atomic() block. Transactions that "
            "enqueue to several groups conflict less often if each uses one enqueue_many()."
        )


def retry_conflicts(verb: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[S, P], R]:
    """Decorate a verb so that it tries its own transaction up to five times if it conflicts.

    Its first parameter is an alias or a manager. Within the caller's transaction the conflict is
    raised at once. SQLite has no conflicts.
    """

    @wraps(verb)
    def run(first: S, /, *args: P.args, **options: P.kwargs) -> R:
        for _ in range(ATTEMPTS - 1):
            try:
                return verb(first, *args, **options)
            except TransactionConflict:
                using: Any = first if isinstance(first, str) else first.database  # type: ignore[attr-defined]
                if not connections[using].get_autocommit():
                    raise
            time.sleep(random.uniform(0, MAX_PAUSE))
        return verb(first, *args, **options)

    return run

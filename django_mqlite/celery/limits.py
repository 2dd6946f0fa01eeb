"""A task's rate limit, which holds across all workers."""

import math

from celery.utils.time import rate

from ..transactions import write_transaction
from ..verbs.support.decorator import verb
from . import store

TOLERANCE = 100_000
"""Microseconds by which a task may start before its token, because workers wake up unevenly."""


@verb(retries=True)
def rate_delay_ms(using: str, name: str, limit: str | float) -> int:
    """Take a token of the task's rate and return 0, or return the delay until its next attempt.

    Refused messages are spread over the coming tokens, so that a backlog does not keep waking up.
    """
    if not (per_second := rate(limit)):
        return 0
    interval = round(1_000_000 / per_second)
    with write_transaction(using) as (connection, now_ms):
        now = now_ms * 1000
        ((token_at, last),) = store.LOCK_RATE.all(connection, name=name)
        if token_at - now <= TOLERANCE:
            token_at, retry_at = max(token_at, now) + interval, now
        elif token_at - now < interval / 2:  # the message before this one started late
            retry_at = token_at
        else:
            retry_at = max(token_at, last + interval)
        store.SET_RATE.run(connection, name=name, number=token_at, total=max(last, retry_at))
    return math.ceil((retry_at - now) / 1000)

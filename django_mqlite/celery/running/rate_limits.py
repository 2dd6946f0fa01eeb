"""A task's rate limit, which applies across all workers."""

import math
from functools import partial

from celery.utils.time import rate

from ...exceptions import Reject
from ...queue.delivery.settle import NotStarted, Settlement, restoring_states, settle_message
from ...queue.delivery.under_lease import holds_lease, retrying
from ...queue.support.decorator import operation
from ...transactions import write_transaction
from ...types import Completion
from ..runs import TaskRun
from ..store import Records

TOLERANCE = 100_000
"""Microseconds by which a task may start before its token, because workers wake up unevenly."""

LONGEST_WAIT = 3_600_000_000
"""Microseconds until a message tries again: the limit may be raised, or its backlog deleted."""


def is_postponed(run: TaskRun) -> bool:
    """Take a token of the task's rate limit. If none is left, postpone the message."""
    task = run.task
    if not task.rate_limit or task.app.conf.worker_disable_rate_limits:
        return False
    try:
        per_second = float(rate(task.rate_limit))
    except KeyError, TypeError, ValueError:
        problem = f'{task.rate_limit!r} is not a valid rate_limit: use "10/s", "10/m" or "10/h"'
        raise Reject("InvalidRateLimit", problem) from None
    if per_second <= 0:
        return False
    postpone = partial(_postpone, run.using, run, round(1_000_000 / per_second))
    return retrying(run.message, postpone, find=lambda: None if holds_lease(run.message) else True)


@operation(retries=True)
def _postpone(using: str, run: TaskRun, interval: int) -> bool:
    message, name = run.message, run.task.name
    run.outcome = Completion()  # an earlier attempt may have been rolled back
    unchanged = restoring_states([Settlement(message, run.outcome)])
    with unchanged, write_transaction(using) as (connection, now_ms):
        records, now = Records(connection, now_ms), now_ms * 1000
        taken, last = records.lock_rate(name)
        token_at = taken + interval
        if token_at - now <= TOLERANCE:
            if now - token_at > interval + TOLERANCE:  # a token was not used, so none is promised
                last = 0
            records.set_rate(name, max(token_at, now), last)
            return False
        # A backlog is spread over the coming tokens, so that it does not keep waking up.
        is_near = token_at - now < interval / 2  # the message before this one started late
        retry_at = min(token_at if is_near else max(token_at, last + interval), now + LONGEST_WAIT)
        records.set_rate(name, taken, max(last, retry_at))
        records.forget_postponements(message.pk)
        reason = f"the task's rate_limit is {run.task.rate_limit}"
        run.outcome = NotStarted(delay_ms=math.ceil((retry_at - now) / 1000), reason=reason)
        settle_message(using, message, run.outcome)
    message.delivery.mark_settled(suspended=True)
    return True

"""Inline delivery: drain() handles due messages as a worker would, on the caller's connection."""

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from django.db.models import Q

from ..exceptions import TransactionRefused
from ..extensions.app_hooks import celery_hooks
from ..extensions.tasks import (
    list_rules,
    open_queues,
    queues_of_tasks,
    task_content_types,
    type_and_name_of,
)
from ..handlers import Handler, get_handlers
from ..handlers.periodic import all_schedules
from ..loops.attempt import SHUTDOWN, drain_limit
from ..message import CELERY_RETRY
from ..models import Message, Queue
from ..queue.delivery.claim import claimable_limits
from ..queue.lists.members import leased
from ..queue.queues import create_if_missing
from ..queue.upkeep.copies import refuse_copy
from ..recurrence import Schedule
from ..schedules.dispatcher import Dispatcher
from ..timing import EPOCH, MILLISECOND, clock_in_use, epoch_ms
from ..transactions import in_callers_transaction
from ..types import UNFINISHED, State
from ..utils.foreign_code import get_logger, safe_repr
from ..utils.tracebacks import task_traceback
from ..utils.validation import checked_integer
from ..worker.inline.connections import worker_connections
from ..worker.inline.pauses import requested_pauses
from ..worker.inline.worker import AWAITS_TOKEN, claim, deliver
from ..worker.upkeep.reaper import run_round, urgent_sweeps
from .fake_clock import FakeClock

logger = get_logger("django_mqlite.testing")


class TooManyAttempts(AssertionError):
    """drain() reached its limit, perhaps because tasks keep enqueueing tasks."""


def drain(
    *queues: str,
    retries: bool = True,
    raise_errors: bool = False,
    limit: int = 1_000,
    using: str | None = None,
    schedules: bool = False,
    interrupt_after: int | None = None,
) -> list[Message]:
    """Run handlers and tasks inline until no message is due; return the delivered messages.

    A message that is delivered again is returned again, each time with the `state` in which that
    delivery ended. `queues` are drained in strict order; by default, these are the queues that a
    worker would serve. Inside a TestCase everything runs on its connection and in its transaction,
    but each delivery starts in autocommit and is settled as in a worker. An error in a handler
    fails its message; with `raise_errors` it is also raised. A timeout fails the message too: a
    coroutine is cancelled, a function fails after it has ended. Moving a FakeClock inside the
    handler counts towards its timeout.

    Each delivery starts with the language, time zone and context variables of the caller, and does
    not change them for the next one. One that leaves a transaction open fails with
    TransactionLeftOpen. A lease lasts as long as its delivery, except that the lease of an atomic
    handler ends if the clock is moved beyond `lock_duration`.

    With `retries`, failed messages are retried without waiting: the FakeClock in use is moved to
    the time of the retry, or a FakeClock that lasts for this call. Messages that were scheduled for
    later or debounced are not delivered; move a FakeClock to deliver them. The same holds for a
    workflow that sleeps or waits for an event; a delivery in which it begins to wait is not an
    error.

    The due calls of a bulk task run in lists, without its `wait`. A list counts as one delivery.

    The limits of a queue apply. With `retries`, the clock is also moved past every kind of rate
    and past a pause that a task has requested; without, the messages that these hold are left.
    Messages are always left if an operator's pause holds them, or if the caller holds all leases of
    their queue or their limit key.

    With `schedules`, the due ticks of recurring schedules are enqueued as well. A declared schedule
    starts with its next tick after the first such call, as it does with the first worker. Move a
    FakeClock to reach the tick.

    With `interrupt_after`, a loop of `context.iterate()` stops after that many items or lists, as
    it does in a deployment, and drain() returns. The next drain() resumes the call.

    Raises TooManyAttempts if messages are due after `limit` deliveries, QueueNotFound,
    TransactionRefused inside atomic(), and ValueError for a `limit` below 1. A handler may call
    drain() itself: its own message is locked, and others are delivered.
    """
    limit = checked_integer(limit, "limit")
    items = (
        math.inf if interrupt_after is None else checked_integer(interrupt_after, "interrupt_after")
    )
    _check_switches(retries=retries, schedules=schedules)
    handlers = get_handlers()
    manager = Message.objects.db_manager(using)
    if in_callers_transaction(manager.database):
        raise TransactionRefused(
            "drain() cannot run inside transaction.atomic(), because a worker sees only what is "
            "committed. Call it after the block."
        )
    refuse_copy(manager.database)
    _create_bulk_queues(manager.database)
    _check_queues(queues, using)
    served = queues or _served_queues(handlers, manager.database)
    lists, deliveries, attempts = list_rules(handlers, waits=False), list[Message](), 0
    with _fake_clock() as clock, drain_limit.set(items):
        if schedules:
            _dispatch(all_schedules(), manager.database)
        while (
            queue := _next_queue(
                queues or (*served, *_others_with_tasks(served, manager.database)),
                clock,
                manager.database,
                retries=retries,
            )
        ) is not None:
            if attempts == limit:
                raise TooManyAttempts(
                    f"drain() stopped at its limit of {limit} with more work due; the last "
                    f"was {deliveries[-1]}. Pass a higher limit if this is expected."
                )
            for message in claim(queue, manager.database, worker="drain()", lists=lists):
                deliveries += leased([message])
                attempts += 1
                error = deliver(message, handlers, manager.database)
                if raise_errors and error is not None:
                    raise error.with_traceback(task_traceback(error))
                if (loops := message.delivery.progress.loops) and loops.stop_reason == SHUTDOWN:
                    return deliveries
    _warn_about_real_times(queues or (*served, *open_queues()), manager.database)
    _warn_about_undeclared_queues(queues, manager.database)
    return deliveries


def _warn_about_undeclared_queues(chosen: Sequence[str], using: str) -> None:
    """Log a hint if tasks are left because the test has removed their queue from the settings."""
    declared = queues_of_tasks() | open_queues() | celery_hooks().created_queues(using)
    others = set(Queue.objects.using(using).values_list("name", flat=True)) - declared
    tasks = Message.unscoped.using(using).filter(
        queue__in=others, state__in=UNFINISHED, content_type__in=task_content_types()
    )
    if not chosen and (task := tasks.first()):
        logger.warning(
            "drain() has not run the tasks in the queue %r, because MQLITE['QUEUES'] lacks it. "
            "If the test overrides MQLITE, keep the other keys: {**settings.MQLITE, ...}.",
            task.queue,
        )


def _warn_about_real_times(queues: Sequence[str], using: str) -> None:
    """Log a hint if a message is not due only because the FakeClock started in the past."""
    clock = clock_in_use()
    if not (isinstance(clock, FakeClock) and (times := clock._missed_times())):  # noqa: SLF001
        return
    scheduled = Message.unscoped.using(using).filter(queue__in=queues, state=State.SCHEDULED)
    if message := scheduled.filter(visible_at__range=times).first():
        logger.warning(
            "%s is not due until %s, but the FakeClock is at %s. A FakeClock does not change "
            'timezone.now(): use FakeClock(timezone.now()), or a duration such as run_after="1d".',
            *(message, message.visible_at, clock.now),
        )


def _create_bulk_queues(using: str) -> None:
    """Create the queues of bulk tasks, as the start of a worker does."""
    for name in list_rules({}):
        create_if_missing(using, name)


def _check_queues(queues: Sequence[str], using: str | None) -> None:
    for name in queues:
        if named := type_and_name_of(name):
            raise TypeError(
                f"drain() takes names of queues, not the task {named[1]}: call drain() to run "
                "everything that is due."
            )
        Queue.objects.db_manager(using).named(name)


def _check_switches(**switches: object) -> None:
    """Raise TypeError for a number of retries or names of schedules, which would be ignored."""
    for name, value in switches.items():
        if value and value != 1:
            raise TypeError(f"{name} must be True or False, not {safe_repr(value)}")


def _served_queues(handlers: Mapping[str, Handler], using: str) -> tuple[str, ...]:
    names = handlers.keys() | queues_of_tasks()
    queues = Queue.objects.using(using).filter(name__in=names)
    return tuple(queues.order_by("name").values_list("name", flat=True))


def _others_with_tasks(served: tuple[str, ...], using: str) -> list[str]:
    """Return the other queues that contain unfinished tasks. A worker would serve them too."""
    queues = (open_queues() | celery_hooks().created_queues(using)).difference(served)
    tasks = Message.unscoped.using(using).filter(
        queue__in=queues, state__in=UNFINISHED, content_type__in=task_content_types()
    )
    return list(tasks.order_by("queue").values_list("queue", flat=True).distinct())


@worker_connections()
def _dispatch(schedules: Mapping[str, Schedule], using: str) -> None:
    Dispatcher(using, schedules).dispatch_all()


@contextmanager
def _fake_clock() -> Iterator[FakeClock]:
    """Yield the FakeClock in use, or a new one that starts now."""
    clock = clock_in_use()
    if isinstance(clock, FakeClock):
        yield clock
        return
    with FakeClock(EPOCH + MILLISECOND * clock.now_ms()) as fake:
        yield fake


@worker_connections()
def _next_queue(
    queues: Sequence[str], clock: FakeClock, using: str, *, retries: bool
) -> str | None:
    """Return the queue of the next due message, or None.

    If no message can be delivered, move the clock to the next retry, or until a limit allows one.
    """
    while True:
        if any(run_round(urgent_sweeps(), using).values()):
            continue  # more messages may be due
        limits = claimable_limits(using)
        waiting = {queue: limits[queue] for queue in queues if queue in limits}
        for queue, limit in waiting.items():
            if limit.opens_at <= clock.ms:
                return queue
        # A lease is not waited for: only the caller or an outer drain() can hold it.
        due = [limit.opens_at for limit in waiting.values() if limit.free_leases > 0]
        if (retry := _next_retry(queues, using)) is not None:
            due.append(retry)
        held = Message.unscoped.using(using).filter(queue__in=queues)
        due += [pause.until for pause in requested_pauses(held) if pause.until]
        if not (retries and due):
            return None
        clock.ms = max(clock.ms, min(due))


def _next_retry(queues: Sequence[str], using: str) -> int | None:
    was_delivered = Q(delivery_count__gt=0) | Q(uncounted_retries__gt=0) | Q(reply_to=CELERY_RETRY)
    retries = Message.unscoped.using(using).filter(
        was_delivered | AWAITS_TOKEN, queue__in=queues, state=State.SCHEDULED
    )
    due = retries.order_by("visible_at").values_list("visible_at", flat=True).first()
    return None if due is None else epoch_ms(due)

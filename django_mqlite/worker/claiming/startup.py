"""Checks before a worker starts: the database is writable, and the queues can be served."""

import fnmatch
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import ExitStack

from django.db import Error, connections

from ...exceptions import MigrationRequired, MqliteError, QueueNotFound
from ...extensions import features
from ...extensions.app_hooks import celery_hooks
from ...extensions.tasks import (
    SET_TASKS,
    has_backend,
    list_rules,
    open_queues,
    queues_of_tasks,
)
from ...handlers import Handler
from ...models import Queue
from ...queue.queues import create_if_missing
from ...queue.upkeep.copies import refuse_copy
from ...store import for_connection
from ...transactions import engine_module, is_lock_timeout, short_lock_waits, write_transaction
from ...transactions.ids import advance_ids
from ...transactions.outages import LOCK_TIMEOUT
from ...transactions.schema_check import (
    check_schema,
    missing_app_routine,
    missing_app_table,
    schema_differences,
)
from ...utils.database_advice import advice
from ...utils.engines import engine_of
from ...utils.foreign_code import get_logger
from ..options import QueueSelection
from ..shutdown import Shutdown
from .dormant_queues import next_is_task

logger = get_logger("django_mqlite.worker")


class NotReady(MqliteError):
    """The worker cannot start. The message contains the solution."""


def check_writable(
    using: str, *, with_alert: bool = False, shutdown: Shutdown | None = None
) -> None:
    """Acquire the write lock once, so that a read-only or locked database fails at startup.

    Also check that the tables are as their migrations created them: without the triggers, an
    ordered message would be stored and never delivered. Raises CopiedDatabase, and advances a
    sequence that is behind.

    `with_alert` reports an outage if starts keep failing, or if PostgreSQL's tables stay locked.
    The wait for them ends only with `shutdown`, because a migration may be running.
    """
    while True:
        try:
            return _check_once(using, limits_waits=with_alert)
        except Error as error:
            if with_alert:
                features.new_observer(using).start_failed(error)
            if not (with_alert and is_lock_timeout(error)) or (shutdown and shutdown.requested):
                text = f"Database {using!r} cannot be used: {error}; {advice(error)}."
                raise NotReady(text) from error
            logger.warning("waiting for a transaction that locks the queue's tables")


def _check_once(using: str, *, limits_waits: bool) -> None:
    connection = connections[using]
    check_schema(connection)
    with ExitStack() as transaction:
        if limits_waits and connection.vendor == "postgresql":
            # write_transaction() checks the sequence before it sets the lock timeout.
            transaction.enter_context(short_lock_waits(using, LOCK_TIMEOUT))
            transaction.enter_context(engine_module(connection).write_transaction(connection))
        transaction.enter_context(write_transaction(using))
        # On a read-only file BEGIN IMMEDIATE alone does not fail.
        for_connection(connection).storage.acquire_write_lock()
        if engine_of(connection).has_short_transactions:  # too short for the comparison
            transaction.close()
        differences = schema_differences(connection)
        missing = missing_app_table(connection) or missing_app_routine(connection)
    if not (differences or missing):
        refuse_copy(using)
        advance_ids(connection)
    if differences:
        raise NotReady(
            f"The queue's tables in database {using!r} differ from what their migrations created: "
            f"{'; '.join(differences)}. Restore a backup, or create what is missing: "
            "`manage.py mqlite doctor` explains how."
        )
    if missing:
        raise MigrationRequired(using, missing)


def served_queues(
    using: str, handlers: Mapping[str, Handler], included: Sequence[str], excluded: Sequence[str]
) -> tuple[str, ...]:
    """Return the queues to serve, in order: `included`, or all with a handler or tasks.

    A name with `*` is a pattern: it means the others of these that it matches. Those that do not
    exist in the database are skipped with a warning.

    Raises NotReady if a named queue does not exist or has no handler, or if a pattern matches none.
    """
    for queue in list_rules({}):  # those of bulk tasks
        create_if_missing(using, queue)
    known = set(Queue.objects.db_manager(using).values_list("name", flat=True))
    handled = handlers.keys() | queues_of_tasks()
    left_out = set(_expand_patterns(handled, excluded))
    selected = dict.fromkeys(_expand_patterns(handled, included or ["*"]))
    missing = handled - known - {*included, *excluded}
    for queue in sorted(missing.intersection(selected) - left_out):
        logger.warning(
            "queue %s is not served, because it is not in database %r; create "
            "it, for example with MQLITE['QUEUES'] and `manage.py migrate`, and restart the worker",
            queue,
            using,
        )
    queues = tuple(queue for queue in selected if queue not in left_out | missing)
    for queue in [*queues, *sorted(left_out - missing)]:
        if queue not in known:
            raise NotReady(str(QueueNotFound(queue, known)))
    for queue in queues:
        can_be_served = queue in handled or (
            queue in open_queues() | celery_hooks().created_queues(using)
            and next_is_task(using, queue) is not False
        )
        if not can_be_served:
            for_tasks = "declare it in MQLITE['QUEUES']" if has_backend() else SET_TASKS
            raise NotReady(
                f"Queue {queue!r} has no handler. Write one with @handler({queue!r}) in the "
                "`handlers` module of an installed app or one of MQLITE['HANDLERS'], or exclude "
                f"it. To use it for tasks, {for_tasks}."
            )
    if not queues:
        raise NotReady(f"There is no queue to serve: {_why_no_queue(handled, known)}.")
    return queues


def _why_no_queue(handled: AbstractSet[str], known: AbstractSet[str]) -> str:
    if not handled and has_backend():
        return (
            "'QUEUES' in TASKS is empty, and no queue is declared. Declare one in "
            "MQLITE['QUEUES'], as in {'default': {}}, and run `manage.py migrate`"
        )
    if not handled:
        return (
            "TASKS does not name MqliteBackend, and there is no handler. To run tasks, "
            f"{SET_TASKS}. For plain messages, write a function with @handler('queue') in the "
            "`handlers` module of an installed app or one of MQLITE['HANDLERS']"
        )
    if missing := ", ".join(map(repr, sorted(handled - known))):
        return (
            f"the database lacks {missing}. Run `manage.py migrate`, which creates the queues of "
            "TASKS and MQLITE['QUEUES']"
        )
    return "each queue is excluded"


def dormant_queues(
    using: str, handlers: Mapping[str, Handler], selection: QueueSelection
) -> tuple[str, ...]:
    """Return the selected queues without a handler or known task; see DormantQueues."""
    names = open_queues() | celery_hooks().created_queues(using)
    return tuple(selection.among(names - handlers.keys() - queues_of_tasks()))


def _expand_patterns(handled: AbstractSet[str], given: Sequence[str]) -> Iterator[str]:
    for pattern in given:
        if "*" not in pattern:
            yield pattern
            continue
        matching = sorted(fnmatch.filter(handled - set(given), pattern))
        if not matching and pattern != "*":
            raise NotReady(f"No queue with tasks or a handler matches {pattern!r}.")
        yield from matching

"""Result backends of other packages.

django-celery-results in the queue's database writes in the transaction of the completion. Every
other backend is *external*: a rollback cannot undo its writes, and it may be slow or down. It is
called before the completion and never in a transaction, which on SQLite would block all writers.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from celery import states
from celery.backends.base import DisabledBackend
from django.db import connections, router
from kombu.exceptions import EncodeError

from ...models import Message
from ...queue.delivery.under_lease import holds_lease
from ...transactions import after_commit
from ...utils.foreign_code import get_logger
from ..backend import ResultBackend
from ..running.context import context_of
from ..runs import CommitFailed, TaskRun, current_run, owner_of, read, records, write, write_records

logger = get_logger("django_mqlite.worker")

COUNTED_MS = 30 * 86_400_000
"""The time for which a chord's failed member can be redriven without being counted again."""

_swept: ContextVar[TaskRun | None] = ContextVar("mqlite_celery_swept", default=None)


def is_external(backend: Any) -> bool:
    """Return whether the backend stores results outside the queue's database."""
    if isinstance(backend, ResultBackend | DisabledBackend):
        return False
    model = getattr(backend, "TaskModel", None)
    return model is None or router.db_for_write(model) != Message.objects.database


def record(backend: Any, call: Callable[[], object]) -> None:
    """Store the end of a task with `call`, at the moment that suits the backend."""
    run = current_run.get()
    if isinstance(backend, ResultBackend | DisabledBackend):
        call()
        return
    backend.on_chord_part_return = partial(_count_once, backend)
    if not is_external(backend):
        backend._call_task_errbacks = partial(_call_errbacks_after_commit, backend)  # noqa: SLF001
        is_sweep = run is not None and run.request["id"] is None
        write(partial(_in_sweep, run, call) if run and is_sweep else call)
    elif run is None:
        call()
    elif read(partial(holds_lease, run.message)):
        _record_externally(run, call)


def _in_sweep(run: TaskRun, call: Callable[[], object]) -> None:
    token = _swept.set(run)
    try:
        call()
    finally:
        _swept.reset(token)


def _record_externally(run: TaskRun, call: Callable[[], object]) -> None:
    run.is_collecting = False  # the backend forgets a chord once it has sent the body
    try:
        call()
    except EncodeError:
        raise
    except Exception as error:
        if run.request.get("chord"):  # the delivery fails, because the chord would wait forever
            raise CommitFailed(error) from error
        logger.exception("the result backend has not stored the end of task #%s", run.message.pk)
    finally:
        run.is_collecting = True


def _count_once(backend: Any, request: Any, state: str, result: Any, **options: Any) -> None:
    """Count a chord's member, unless it was counted as a failure before it was redriven."""
    name = f"{request.group}:{request.id}"
    owner = owner_of(request.id)
    if read(lambda: records(owner).get("counted", name)) is not None:
        return
    type(backend).on_chord_part_return(backend, request, state, result, **options)
    if state in states.PROPAGATE_STATES:
        write_records(lambda rows: rows.put("counted", name, "", COUNTED_MS), owner=owner)


def _call_errbacks_after_commit(backend: Any, *args: Any) -> None:
    """Keep the errbacks of a failed chord, which are the project's code, out of the transaction."""
    call: Any = partial(type(backend)._call_task_errbacks, backend, *args)  # noqa: SLF001
    if (run := _swept.get()) is not None:  # no task is running whose context they would share
        call = context_of(run, backend.app, id=f"{args[0].id}:report", parent_id=args[0].id)(call)
    if connections[using := Message.objects.database].in_atomic_block:
        after_commit(using, call)
    else:
        call()

"""One process of a worker: a consumer with its pool, a lease renewer, and a reaper."""

import contextlib
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from importlib import import_module

from django.db import Error

from ..doorbell.wakeup import Wakeup
from ..extensions import extensions
from ..formatting.workers import queue_labels
from ..handlers import Handler
from ..models import Message, Queue
from ..transactions import service_connection
from ..utils.foreign_code import get_logger
from .cancellation import track_subprocesses
from .consumer import Consumer
from .delivery_context import DeliveryContexts
from .dispatcher import Dispatcher
from .event_loop import EventLoop
from .executor import Executor
from .lease_renewal import CANCEL_GRACE_MS, LeaseRenewer
from .options import WorkerOptions
from .pool import Pool
from .progress_bar import progress_bar
from .reaper import Reaper
from .registry import WorkerEntry
from .shutdown import Shutdown
from .sqlite_cursors import tracked_cursors
from .subprocesses import children_of, kill, mark_subprocesses, marked_by, with_descendants
from .timeouts import Timeouts
from .watchdogs import watched

logger = get_logger("django_mqlite.worker")

DEFERRED_MODULES = (
    "schedules.cron_spellings", "verbs.explain", "verbs.routing", "verbs.schedule_statuses",
    "verbs.slots",
)  # fmt: skip
"""Other processes import these on first use. By then, an upgrade may have replaced their files."""

for _name in DEFERRED_MODULES:
    import_module(f"django_mqlite.{_name}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessResult:
    """The result of a worker process: the handlers still running, and the error that ended it."""

    running: int = 0
    error: Error | None = None
    failed: bool = False

    @property
    def code(self) -> int:
        """The exit code: 1 if the process failed."""
        return 1 if self.error or self.failed else 0


def run_worker_process(
    options: WorkerOptions, handlers: Mapping[str, Handler], shutdown: Shutdown
) -> ProcessResult:
    """Run a worker until shutdown, until its quota is used up, or in a burst until idle.

    Messages whose handlers are still running after the shutdown timeout have been released.
    """
    with contextlib.ExitStack() as apps:
        for extension in extensions.values():
            if serving := getattr(extension, "serving", None):
                apps.enter_context(serving(options.name, shutdown))
        return _run(options, handlers, shutdown)


def _run(
    options: WorkerOptions, handlers: Mapping[str, Handler], shutdown: Shutdown
) -> ProcessResult:
    wakeup = Wakeup(options.using)
    shutdown.on_request(wakeup.notify)
    end_subprocesses = _watch_subprocesses(options.name)
    shutdown.on_exit_now(end_subprocesses)
    contexts = DeliveryContexts(on_thread_died=partial(_exit_after_thread_died, shutdown))
    executor = Executor(handlers=handlers, using=options.using, contexts=contexts)
    pool = _pool(options, executor, wakeup, shutdown)
    renewer = _renewer(options, executor, pool, shutdown)
    renewer.start()
    entry = WorkerEntry(options)
    consumer = Consumer(
        options,
        pool=pool,
        wakeup=wakeup,
        shutdown=shutdown,
        reaper=_reaper(options),
        entry=entry,
        renewer=None if options.supervised else renewer,
    )
    consumer.timed_out = executor.timed_out
    error = None
    try:
        with (
            watched(options.using, shutdown, supervised=options.supervised),
            _burst_progress(options) as show_claimed,
            service_connection(options.using),
            tracked_cursors(),
        ):
            queues = queue_labels(options.queues, options.queue_threads)
            logger.info("worker %s serves %s", options.name, ", ".join(queues))
            consumer.on_claimed = show_claimed
            consumer.run()
    except Error as caught:
        error = caught
    finally:
        if pool.running:
            end_subprocesses()
        renewer.stop()
        pool.close()
        contexts.close()
        wakeup.close()
        # Stale entries are recognized by their age.
        with contextlib.suppress(Error), service_connection(options.using):
            entry.remove()
    logger.info("worker %s stopped after %d messages", options.name, consumer.claimed)
    failed = shutdown.failed or consumer.started_over_memory_limit
    return ProcessResult(running=len(pool.running), error=error, failed=failed)


def _watch_subprocesses(worker: str) -> Callable[[], None]:
    """Return a function that kills the processes that are started from now on."""
    track_subprocesses()
    mark_subprocesses(worker)
    earlier = set(children_of(os.getpid()))

    def end_subprocesses() -> None:
        kill(with_descendants(set(children_of(os.getpid())) - earlier))
        kill(marked_by(worker))

    return end_subprocesses


def _exit_after_thread_died(shutdown: Shutdown, error: BaseException) -> None:
    """Exit as in a crash, without settling: the state of the thread's delivery is unknown.

    Libraries that enforce a timeout raise an exception in a thread, sometimes after the handler.
    """
    try:
        logger.error(
            "a handler thread was ended by %s outside its handler; this process is exiting, so "
            "that it can be restarted",
            type(error).__name__,
            exc_info=error,
        )
    finally:
        shutdown.exit_now(1)


def _reaper(options: WorkerOptions) -> Reaper | None:
    if not options.reaper:
        return None
    return Reaper(options.using, Dispatcher.of_project(options.using))


def _burst_progress(options: WorkerOptions) -> AbstractContextManager[Callable[[int], None]]:
    """Show on a terminal how many of the messages that wait at the start of a burst are claimed."""
    shown = options.burst and sys.stdout.isatty()
    stats = Queue.objects.db_manager(options.using).stats() if shown else []
    waiting = sum(queue.counts["active"] for queue in stats if queue.queue in options.queues)

    def write(text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()

    return progress_bar(write, "messages", waiting, shown=shown)


def _pool(options: WorkerOptions, executor: Executor, wakeup: Wakeup, shutdown: Shutdown) -> Pool:
    loop = EventLoop(
        executor.run_async,
        new_context=executor.contexts.new_context,
        on_broken=partial(shutdown.request, failed=True),
    )
    return Pool(
        executor.run,
        threads=options.threads,
        on_finished=wakeup.notify,
        is_async=executor.is_async,
        loop=loop,
        on_thread_died=partial(_exit_after_thread_died, shutdown),
    )


def _renewer(
    options: WorkerOptions, executor: Executor, pool: Pool, shutdown: Shutdown
) -> LeaseRenewer:
    """Return the lease renewer, which also enforces timeouts.

    A supervisor kills a process with a stuck handler first, unless the handler's lease has ended.
    """

    def shut_down(message: Message) -> None:
        logger.error(
            "message #%s of %s is stuck; the worker is shutting down", message.pk, message.queue
        )
        pool.give_up(message)
        shutdown.request(failed=True)
        executor.release_write_lock(message)

    def end_process(message: Message) -> None:
        logger.warning(
            "message #%s of %s was discarded and its handler has not ended; this process is "
            "ending and will be replaced",
            message.pk,
            message.queue,
        )
        pool.give_up(message)
        shutdown.request()

    timeouts = Timeouts(
        pool,
        {queue: handler.timeout_ms for queue, handler in executor.handlers.items()},
        grace_ms=CANCEL_GRACE_MS * (2 if options.supervised else 1),
        on_timeout=executor.interrupt,
        on_stuck=shut_down,
    )
    return LeaseRenewer(
        options.using,
        pool,
        timeouts=timeouts,
        on_discarded=end_process if options.supervised else None,
        on_failed=partial(shutdown.request, failed=True),
    )

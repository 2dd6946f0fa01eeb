"""One process of a worker: a consumer with its pool, a lease renewer, and a reaper."""

import contextlib
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial

from django.db import Error

from ...delivery import Delivery
from ...doorbell.wakeup import Wakeup
from ...extensions import extensions
from ...formatting.workers import queue_labels
from ...handlers import Handler
from ...logs import escape_unencodable_output
from ...models import Message, Queue
from ...transactions import service_connection
from ...utils.foreign_code import get_logger
from ..child_status import SharedMemory
from ..claiming.consumer import Consumer
from ..delivery.cancellation import track_subprocesses
from ..delivery.context import DeliveryContexts
from ..delivery.event_loop import EventLoop
from ..delivery.executor import Executor
from ..delivery.late_transactions import ending_late_transactions
from ..delivery.lease_renewal import LeaseRenewer
from ..delivery.main_thread import swap_threads
from ..delivery.pool import Pool
from ..delivery.sqlite_calls import calls_row_by_row
from ..delivery.sqlite_cursors import tracked_cursors
from ..delivery.timeouts import Timeouts
from ..options import WorkerOptions
from ..shutdown import Shutdown
from ..subprocesses import children_of, kill, mark_subprocesses, marked_by, with_descendants
from ..upkeep.dispatcher import Dispatcher
from ..upkeep.reaper import Reaper
from ..upkeep.registry import WorkerEntry
from ..upkeep.watchdogs import watched
from .progress_bar import progress_bar

logger = get_logger("django_mqlite.worker")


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
    options: WorkerOptions,
    handlers: Mapping[str, Handler],
    shutdown: Shutdown,
    shared: SharedMemory | None = None,
) -> ProcessResult:
    """Run a worker until shutdown, until its quota is used up, or in a burst until idle.

    Messages whose handlers are still running after the shutdown timeout have been released.
    """
    escape_unencodable_output()
    with contextlib.ExitStack() as apps:
        for extension in extensions.values():
            apps.enter_context(extension.serving(options.name, shutdown))
        return WorkerProcess(options, handlers, shutdown, shared).run()


class WorkerProcess:
    """The parts of a worker process, and the events that pass between them."""

    def __init__(
        self,
        options: WorkerOptions,
        handlers: Mapping[str, Handler],
        shutdown: Shutdown,
        shared: SharedMemory | None,
    ) -> None:
        self._options, self._shutdown, self._shared = options, shutdown, shared
        self._wakeup = Wakeup(options.using)
        shutdown.on_request(self._wakeup.notify)
        self._end_subprocesses = _watch_subprocesses(options.name)
        shutdown.on_exit_now(self._end_subprocesses)
        self._executor = Executor(
            handlers=handlers,
            using=options.using,
            contexts=DeliveryContexts(partial(_exit_after_thread_died, shutdown), options.using),
            in_main_thread=options.in_main_thread,
            on_deadline=self._watch_deadline,
        )
        self._pool = _pool(options, self._executor, self._wakeup, shutdown)
        self._timeouts = Timeouts(
            self._pool,
            on_timeout=self._executor.interrupt,
            on_stuck=self._retire,
            on_poll=shared.beat if shared else lambda: None,
        )
        self._entry = WorkerEntry(options)
        self._consumer = Consumer(
            options,
            pool=self._pool,
            wakeup=self._wakeup,
            shutdown=shutdown,
            reaper=_reaper(options),
            entry=self._entry,
            status=shared.status if shared else None,
        )
        self._consumer.timed_out = self._executor.timed_out

    def run(self) -> ProcessResult:
        if self._options.in_main_thread:
            return swap_threads(self._serve, self._pool.work)
        return self._serve()

    def _serve(self) -> ProcessResult:
        options, consumer, renewer = self._options, self._consumer, self._renewer()
        renewer.start()
        error = None
        try:
            self._consume()
        except Error as caught:
            error = caught
        finally:
            self._close(renewer)
        logger.info("worker %s stopped after %d messages", options.name, consumer.claimed)
        needs_restart = consumer.is_retiring and not options.supervised
        failed = self._shutdown.failed or consumer.started_over_memory_limit or needs_restart
        result = ProcessResult(running=len(self._pool.running), error=error, failed=failed)
        if options.in_main_thread and result.running:  # the main thread cannot return the result
            self._shutdown.exit_now(result.code)
        return result

    def _consume(self) -> None:
        options = self._options
        parent_may_end = options.supervised or options.embedded
        with (
            watched(options.using, self._shutdown, parent_may_end=parent_may_end),
            _burst_progress(options) as show_claimed,
            service_connection(options.using),
            tracked_cursors(),
            calls_row_by_row(),
            ending_late_transactions(self._pool, self._shutdown, options.shutdown_timeout),
        ):
            queues = queue_labels(options.queues, options.queue_threads)
            logger.info("worker %s serves %s", options.name, ", ".join(queues))
            self._consumer.on_claimed = show_claimed
            self._consumer.run()

    def _close(self, renewer: LeaseRenewer) -> None:
        if self._pool.running:
            self._end_subprocesses()
        renewer.stop()
        self._pool.close()
        self._executor.contexts.close()
        self._wakeup.close()
        # Stale entries are recognized by their age.
        with contextlib.suppress(Error), service_connection(self._options.using):
            self._entry.remove()

    def _renewer(self) -> LeaseRenewer:
        """Return the renewer. After a discard, only a process that is replaced may retire."""
        options = self._options
        return LeaseRenewer(
            options.using,
            self._pool,
            unsettled=self._consumer.unsettled,
            on_discard=self._executor.interrupt if options.in_main_thread else lambda message: None,
            on_stuck=self._retire if options.supervised else lambda message: None,
            on_failed=partial(self._shutdown.request, failed=True),
        )

    def _watch_deadline(self, id: int, delivery: Delivery) -> None:
        if self._shared is not None:
            self._shared.publish(id, delivery)
        self._timeouts.watch()

    def _retire(self, message: Message) -> None:
        log = logger.error if message.delivery.is_overdue else logger.warning
        log("message %s is stuck; this process will exit after its other handlers", message)
        self._pool.give_up(message)
        self._consumer.retire()
        self._executor.isolate(message)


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
    return Reaper(
        options.using, Dispatcher.of_project(options.using) if options.schedules else None
    )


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
        has_thread=not options.in_main_thread,
    )
    return Pool(
        executor.run,
        threads=options.threads,
        on_finished=wakeup.notify,
        is_async=executor.is_async,
        loop=loop,
        using=options.using,
        in_main_thread=options.in_main_thread,
        on_thread_died=partial(_exit_after_thread_died, shutdown),
    )

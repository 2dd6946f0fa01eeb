"""Prepare a process to run handlers: a worker's only process, or one of its children."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from ...extensions import extensions
from ...handlers import Handler
from ...logs import filter_worker_logs
from ...utils.foreign_code import get_logger
from ...utils.loop_marks import hide_mark
from ..options import WorkerOptions
from ..shutdown import Shutdown
from ..subprocesses import watch_subprocesses
from ..surroundings.activity import track_subprocesses
from ..surroundings.handler_connections import has_sqlite_alias
from ..surroundings.log_capture import capture_logs
from ..surroundings.log_handlers import postponing_log_records
from ..surroundings.sqlite_calls import calls_row_by_row
from ..surroundings.sqlite_cursors import tracked_cursors
from ..surroundings.sync_threads import DeliveryContexts
from .event_loop import EventLoop
from .executor import Executor
from .shutdown_timeout import stopping_late_handlers
from .thread_pool import Parent, ThreadPool

logger = get_logger("django_mqlite.worker")


@contextmanager
def local_pool(
    options: WorkerOptions,
    handlers: Mapping[str, Handler],
    shutdown: Shutdown,
    *,
    on_finished: Callable[[], None],
    parent: Parent | None = None,
    mark: str | None = None,
) -> Iterator[ThreadPool]:
    """Yield the pool of this process. Its subprocesses get the `mark`, or else the worker's name.

    If a handler has outlasted the shutdown timeout, the block's end kills all subprocesses.
    """
    with ExitStack() as stack:
        for extension in extensions.values():
            stack.enter_context(extension.serving(options.name, shutdown))
        hide_mark()  # a receiver of worker_process_init may have started a browser
        filter_worker_logs(options.using)
        capture_logs()
        track_subprocesses()
        end_subprocesses = watch_subprocesses(mark or options.name)
        shutdown.on_exit_now(end_subprocesses)
        on_thread_died = partial(_exit_after_thread_died, shutdown)
        in_main_thread, using = options.in_main_thread, options.using
        contexts = stack.enter_context(closing(DeliveryContexts(on_thread_died, using, shutdown)))
        executor = Executor(
            handlers=handlers, using=using, contexts=contexts, in_main_thread=in_main_thread
        )
        loop = EventLoop(
            new_context=contexts.new_context,
            on_broken=partial(shutdown.request, failed=True),
            has_thread=not in_main_thread,
        )
        pool = ThreadPool(
            executor.plan_of,
            threads=options.threads,
            on_finished=on_finished,
            send_signals=executor.send_signals,
            loop=loop,
            using=using,
            in_main_thread=in_main_thread,
            on_thread_died=on_thread_died,
            parent=parent,
        )
        stack.callback(pool.close)
        stack.callback(lambda: pool.may_run_code and end_subprocesses())
        if has_sqlite_alias():
            stack.enter_context(tracked_cursors())
            stack.enter_context(calls_row_by_row())
            stack.enter_context(postponing_log_records())
        stack.enter_context(stopping_late_handlers(pool, shutdown, options.shutdown_timeout))
        yield pool


def _exit_after_thread_died(shutdown: Shutdown, error: BaseException) -> None:
    """Exit as in a crash, without settling: the state of the thread's delivery is unknown.

    Libraries that enforce a timeout raise an exception in a thread, sometimes after the handler.
    """
    try:
        logger.error(
            "a worker thread was ended by %s between two attempts; this process is exiting, so "
            "that it can be restarted",
            type(error).__name__,
            exc_info=error,
        )
    finally:
        shutdown.exit_now(1)

"""Give each delivery its own thread for the synchronous calls of async code.

asgiref runs all thread-sensitive calls of a process, including Django's ORM in async code, in one
thread. Deliveries would share that thread and its connections: one could roll back the transaction
of another, and would have to wait while another uses the thread.
"""

from collections.abc import Callable
from concurrent import futures
from dataclasses import dataclass, field
from functools import partial
from queue import SimpleQueue
from threading import Lock, Thread
from typing import Any

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.db import DEFAULT_DB_ALIAS, connections

from ...logs import set_current_message
from ...models import Message
from ...queue.delivery.state import Delivery
from ..shutdown import Shutdown
from ..stop_signals import Subprocesses, current_subprocesses
from .activity import interruptible
from .cleanup import close_old_connections
from .context import Surroundings
from .forks import end_forked_children
from .handler_connections import handler_thread


class DeliveryContexts(Surroundings):
    """The worker's surroundings, and its idle threads for synchronous calls."""

    def __init__(
        self,
        on_thread_died: Callable[[BaseException], None] = lambda error: None,
        using: str = DEFAULT_DB_ALIAS,
        shutdown: Shutdown | None = None,
    ) -> None:
        super().__init__()
        self._shutdown = shutdown
        self._threads = SyncThreads(on_thread_died, using)

    def enter(self, message: Message) -> DeliveryThread:
        """Prepare the current context for a delivery; return the thread for synchronous calls."""
        set_current_message(message)
        if self._shutdown is not None:
            current_subprocesses.set(Subprocesses(message.delivery, self._shutdown))
        own_thread = DeliveryThread(self._threads, message.delivery)
        # Not `executor=`, which refuses calls after its block has ended; see tests/private_apis.
        context = ThreadSensitiveContext()
        SyncToAsync.thread_sensitive_context.set(context)
        SyncToAsync.context_to_thread_executor[context] = own_thread
        return own_thread

    def close(self) -> None:
        """End the idle threads and close their connections."""
        self._threads.close()


class SyncThreads:
    """A pool of idle threads with open connections, for later deliveries."""

    def __init__(self, on_died: Callable[[BaseException], None], using: str) -> None:
        self._on_died = on_died
        self._using = using
        self._idle: list[SyncThread] = []

    def take(self) -> SyncThread:
        """Return the most recently used thread, or a new one."""
        try:
            return self._idle.pop()
        except IndexError:
            return SyncThread(self._on_died, self._using)

    def put_back(self, thread: SyncThread) -> None:
        """Keep the thread for another delivery."""
        self._idle.append(thread)

    def close(self) -> None:
        """End the idle threads and close their connections."""
        while self._idle:
            self._idle.pop().close()


@dataclass(slots=True)
class _Call:
    function: Callable[[], Any]
    future: futures.Future[Any] = field(default_factory=futures.Future)


def _make(call: _Call) -> None:
    if not call.future.set_running_or_notify_cancel():
        return
    try:
        result = call.function()
    except BaseException as error:  # noqa: BLE001 - returned to the delivery
        call.future.set_exception(error)
        del call  # the error's traceback refers to this frame, and so to the error
    else:
        call.future.set_result(result)


class SyncThread:
    """A thread that makes synchronous calls in their order.

    A ThreadPoolExecutor would keep the process alive for a stuck call, and hide a dead thread.
    """

    def __init__(self, on_died: Callable[[BaseException], None], using: str) -> None:
        self._on_died = on_died
        self._using = using
        self._is_closed = False
        self._inbox: SimpleQueue[_Call | None] = SimpleQueue()
        self._thread = Thread(target=self._work, name="mqlite-sync", daemon=True)
        self._thread.start()
        self.ident = self._thread.ident

    def submit[T](self, function: Callable[[], T]) -> futures.Future[T]:
        """Make the call after all earlier ones."""
        call = _Call(function)
        self._inbox.put(call)
        return call.future

    def close(self) -> None:
        """Close the connections and end the thread."""
        self._is_closed = True
        self.submit(connections.close_all)
        self._inbox.put(None)
        self._thread.join(timeout=5)

    def _work(self) -> None:
        try:
            with handler_thread(self._using):
                while (call := self._inbox.get()) is not None:
                    _make(call)
                    del call
        except BaseException as error:  # raised from outside, at any moment
            if not self._is_closed:
                self._on_died(error)
            raise


def _first_call[T](call: Callable[[], T]) -> T:
    """Make a delivery's first call, without the connections that went stale in the idle thread."""
    close_old_connections()
    return call()


class DeliveryThread(futures.Executor):
    """An executor for the synchronous calls of one delivery; the first call takes a thread."""

    def __init__(self, threads: SyncThreads, delivery: Delivery) -> None:
        self._delivery = delivery
        self._threads = threads
        self._thread: SyncThread | None = None
        self._guard = Lock()

    @property
    def is_used(self) -> bool:
        """True if the delivery has made a synchronous call."""
        return self._thread is not None

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> futures.Future[T]:
        """Run a synchronous call, after all earlier ones."""
        with self._guard:
            call = partial(end_forked_children, interruptible(fn), *args, **kwargs)
            if self._thread is None:
                self._thread, call = self._threads.take(), partial(_first_call, call)
                self._delivery.code.use_sync_thread(self._thread.ident)
            return self._thread.submit(call)

    def end[T](self, clean_up: Callable[[], T]) -> futures.Future[T]:
        """Run `clean_up` after the last call, then release the thread to other deliveries.

        Tasks that outlive their delivery make their calls in another thread.
        """
        with self._guard:
            thread, self._thread = self._thread or self._threads.take(), None
        future = thread.submit(clean_up)
        future.add_done_callback(lambda _: self._put_back(thread))
        return future

    def _put_back(self, thread: SyncThread) -> None:
        with self._delivery.guard:
            self._delivery.code.use_sync_thread(None)
        self._threads.put_back(thread)

"""The threads in which handlers run."""

from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from threading import Event, Thread

from django.db import DEFAULT_DB_ALIAS, connections

from ...models import Message
from .event_loop import EventLoop
from .handler_connections import handler_thread
from .main_thread import restoring_signals
from .result import DeliveryResult


class Pool:
    """A fixed number of slots and as many threads; an async handler moves on to the event loop.

    Threads are woken one at a time, each by the previous one before it calls a handler. A thread
    whose handler returns quickly takes the next message itself, which saves a thread switch.

    Daemon threads, because a handler that never returns must not keep the process alive after its
    message has been given back. This rules out ThreadPoolExecutor.
    """

    def __init__(  # noqa: PLR0913
        self,
        run: Callable[[Message], DeliveryResult],
        *,
        threads: int,
        on_finished: Callable[[], None],
        is_async: Callable[[Message], bool] = lambda message: False,
        loop: EventLoop | None = None,
        on_thread_died: Callable[[BaseException], None] = lambda error: None,
        using: str = DEFAULT_DB_ALIAS,
        in_main_thread: bool = False,
    ) -> None:
        """With `in_main_thread`, no thread is started: the main thread has to call work()."""
        self._slots = threads
        self._using = using
        self._deliver = restoring_signals()(self._begin) if in_main_thread else self._begin
        self._run = run
        self._on_finished = on_finished
        self._is_async = is_async
        self._loop = loop
        self._on_thread_died = on_thread_died
        self._finished: deque[DeliveryResult] = deque()
        self._is_gathering = False
        # Not a SimpleQueue: on Python 3.11, its get() with a short timeout can block forever.
        self._all_finished = Event()
        self.busy = Event()
        """Set when a message is started. The lease renewer waits for it while no handler runs."""
        # Keyed by id(): after a lost lease two deliveries of one message may run at once.
        self._running: dict[int, Message] = {}
        self._in_loop: set[int] = set()
        self._given_up: set[int] = set()
        self._waiting: deque[Message] = deque()
        self._wakeups: SimpleQueue[bool] = SimpleQueue()
        """True wakes an idle thread, and False ends one."""
        self._is_waking = False
        self._is_closed = False
        self._threads = [
            Thread(target=self.work, name=f"mqlite-handler-{n}", daemon=True)
            for n in range(0 if in_main_thread else threads)
        ]
        for thread in self._threads:
            thread.start()

    @property
    def running(self) -> list[Message]:
        """The messages in a slot, including finished ones until take_finished() returns them."""
        return list(self._running.copy().values())

    @property
    def awaited(self) -> list[Message]:
        """The messages in `running` that are not stuck, or in the loop behind a stuck one."""
        stuck = self._given_up.copy()
        if stuck & self._in_loop and self._loop is not None and self._loop.is_blocked():
            stuck |= self._in_loop
        return [message for message in self.running if id(message) not in stuck]

    def give_up(self, message: Message) -> None:
        """Do not wait for the message's handler when the process ends."""
        with message.delivery.guard:
            if not message.delivery.has_ended:
                self._given_up.add(id(message))

    @property
    def free(self) -> int:
        """The number of messages that could start now."""
        return max(0, self._slots - len(self._running))

    @property
    def is_busy(self) -> bool:
        return bool(self._running)

    def start(self, message: Message) -> None:
        """Run the message's handler in a free thread, or as a task of the event loop."""
        self._running[id(message)] = message
        self._waiting.append(message)
        self._wake_thread()
        if not self.busy.is_set():
            self.busy.set()

    def cancel(self, message: Message, reason: BaseException) -> bool:
        """Cancel the message's handler if it is a coroutine, and return True; else False."""
        if self._loop is None or id(message) not in self._in_loop:
            return False
        self._loop.cancel(message, reason)
        return True

    def wait_for_all(self, seconds: float) -> bool:
        """Wait until all running handlers have ended, at most this long; return whether any has.

        `on_finished` is not called for those that end meanwhile.
        """
        self._all_finished.clear()
        self._is_gathering = True
        if not self._have_all_finished:
            self._all_finished.wait(seconds)
        self._is_gathering = False  # before the result is read, so that no handler is missed
        return bool(self._finished)

    @property
    def _have_all_finished(self) -> bool:
        return len(self._finished) >= len(self._running)

    def take_finished(self) -> list[DeliveryResult]:
        """Return the deliveries that ended since the last call, and free their slots."""
        results = []
        while self._finished:
            results.append(self._finished.popleft())
            key = id(results[-1].message)
            del self._running[key]
            self._in_loop.discard(key)
            self._given_up.discard(key)
        return results

    def close(self) -> None:
        """End idle threads and close their connections; do not wait for running handlers."""
        self._is_closed = True
        for _ in range(self._slots):
            self._wakeups.put(False)
        if not self._running:
            for thread in self._threads:
                thread.join()
        if self._loop is not None:
            self._loop.close()

    def _wake_thread(self) -> None:
        """Wake an idle thread if a message waits, unless one is already waking."""
        if self._waiting and not self._is_waking:
            self._is_waking = True
            self._wakeups.put(True)

    def work(self) -> None:
        """Run handlers in this thread until the pool is closed."""
        try:
            with handler_thread(self._using):
                while self._wakeups.get():
                    self._is_waking = False  # before the messages are read, so that none is missed
                    self._run_waiting()
        except BaseException as error:
            if not self._is_closed:
                self._on_thread_died(error)
            raise
        connections.close_all()

    def _run_waiting(self) -> None:
        while True:
            try:
                message = self._waiting.popleft()
            except IndexError:
                return
            self._wake_thread()
            self._deliver(message)

    def _begin(self, message: Message) -> None:
        """Run the handler. is_async is called here because it may import the module of a task."""
        try:
            is_async = self._loop is not None and self._is_async(message)
        except BaseException as error:  # noqa: BLE001 - a failed import fails the delivery
            self._finish(DeliveryResult(message=message, error=error))
            return
        if is_async and self._loop is not None:
            self._in_loop.add(id(message))
            self._loop.start(message, self._finish)
        else:
            self._finish(self._run(message))

    def _finish(self, finished: DeliveryResult) -> None:
        finished.message.delivery.end()
        self._finished.append(finished)
        if not self._is_gathering:
            self._on_finished()
        elif self._have_all_finished:
            self._all_finished.set()

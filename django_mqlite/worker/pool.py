"""The threads in which handlers run."""

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Event, Thread, current_thread

from django.db import connections

from ..exceptions import HandlerThreadDied
from ..models import Message
from ..utils.foreign_code import get_logger
from .delivery_result import DeliveryResult
from .event_loop import EventLoop

logger = get_logger("django_mqlite.worker")

CHECK_INTERVAL = 0.05
"""Minimum seconds between two checks for dead threads."""


class Slot:
    """A message, from its start until the finished delivery is taken."""

    def __init__(self, message: Message) -> None:
        self.message = message
        self.in_loop = False
        self._takers: list[Thread] = []

    @property
    def thread(self) -> Thread | None:
        """The thread that has begun the delivery."""
        return self._takers[0] if self._takers else None

    def take(self, thread: Thread) -> bool:
        """Return True for the first call only. No lock is used, because its holder could die."""
        if self._takers:
            return False
        self._takers.append(thread)
        return self._takers[0] is thread


class Pool:
    """A fixed number of slots and as many threads; an async handler moves on to the event loop.

    Threads are woken one at a time, each by the previous one before it calls a handler. A thread
    whose handler returns quickly takes the next message itself, which saves a thread switch.

    Daemon threads, because a handler that never returns must not keep the process alive after its
    message has been given back. This rules out ThreadPoolExecutor.
    """

    def __init__(
        self,
        run: Callable[[Message], DeliveryResult],
        *,
        threads: int,
        on_finished: Callable[[], None],
        is_async: Callable[[Message], bool] = lambda message: False,
        loop: EventLoop | None = None,
    ) -> None:
        self._run = run
        self._on_finished = on_finished
        self._is_async = is_async
        self._loop = loop
        self._finished: deque[DeliveryResult] = deque()
        self._is_gathering = False
        self._all_finished: SimpleQueue[None] = SimpleQueue()
        self.busy = Event()
        """Set when a message is started. The lease renewer waits for it while no handler runs."""
        self.busy_since = 0.0
        """The time at which `busy` was set, on the monotonic clock."""
        # Keyed by id(): after a lost lease two deliveries of one message may run at once.
        self._running: dict[int, Slot] = {}
        self._given_up: set[int] = set()
        self._waiting: deque[Slot] = deque()
        self._wakeups: SimpleQueue[bool] = SimpleQueue()
        """True wakes an idle thread, and False ends one."""
        self._is_waking = False
        self._check_at = 0.0
        self._threads = [self._start_thread(f"mqlite-handler-{n}") for n in range(threads)]

    @property
    def running(self) -> list[Message]:
        """The messages in a slot, including finished ones until take_finished() returns them."""
        return [slot.message for slot in self._running.copy().values()]

    @property
    def awaited(self) -> list[Message]:
        """The messages in `running` that have not been given up."""
        return [message for message in self.running if id(message) not in self._given_up]

    def give_up(self, message: Message) -> None:
        """Do not wait for the message's handler when the process ends."""
        self._given_up.add(id(message))

    @property
    def free(self) -> int:
        """The number of messages that could start now."""
        return len(self._threads) - len(self._running)

    @property
    def is_busy(self) -> bool:
        return bool(self._running)

    def start(self, message: Message) -> None:
        """Run the message's handler in a free thread, or as a task of the event loop."""
        slot = self._running[id(message)] = Slot(message)
        self._waiting.append(slot)
        self._wake_thread()
        if not self.busy.is_set():
            self.busy_since = time.monotonic()
            self.busy.set()

    def cancel(self, message: Message, reason: BaseException) -> bool:
        """Cancel the message's handler if it is a coroutine, and return True; else False."""
        slot = self._running.get(id(message))
        if self._loop is None or slot is None or not slot.in_loop:
            return False
        self._loop.cancel(message, reason)
        return True

    def wait_for_all(self, seconds: float) -> bool:
        """Wait until all running handlers have ended, at most this long; return whether any has.

        `on_finished` is not called for those that end meanwhile.
        """
        self._all_finished = SimpleQueue()
        self._is_gathering = True
        if not self._have_all_finished:
            with suppress(Empty):
                self._all_finished.get(timeout=seconds)
        self._is_gathering = False  # before the result is read, so that no handler is missed
        return bool(self._finished)

    @property
    def _have_all_finished(self) -> bool:
        return len(self._finished) >= len(self._running)

    def take_finished(self) -> list[DeliveryResult]:
        """Return the deliveries that ended since the last call, and free their slots."""
        if time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_INTERVAL
            self._replace_dead_threads()
        results = []
        while self._finished:
            finished = self._finished.popleft()
            slot = self._running.pop(id(finished.message), None)
            if slot is not None:  # None if the thread died after it had finished
                self._given_up.discard(id(finished.message))
                results.append(finished)
        return results

    def close(self) -> None:
        """End idle threads and close their connections; do not wait for running handlers."""
        for _ in self._threads:
            self._wakeups.put(False)
        if not self._running:
            for thread in self._threads:
                thread.join()
        if self._loop is not None:
            self._loop.close()

    def _start_thread(self, name: str) -> Thread:
        thread = Thread(target=self._work, name=name, daemon=True)
        thread.start()
        return thread

    def _replace_dead_threads(self) -> None:
        """Replace threads that other code has killed by raising an exception in them."""
        for number, thread in enumerate(self._threads):
            if not thread.is_alive():
                self._recover_from(thread)
                self._threads[number] = self._start_thread(thread.name)

    def _recover_from(self, dead: Thread) -> None:
        """Fail the delivery that the thread was running, and requeue those that have not started.

        A message that runs in the event loop or has finished is not affected.
        """
        finished = {id(result.message) for result in self._finished.copy()}
        for key, slot in self._running.items():
            if slot.thread is None:
                self._waiting.append(slot)
            elif slot.thread is dead and not slot.in_loop and key not in finished:
                logger.error("the handler thread of message #%s died", slot.message.pk)
                error = HandlerThreadDied()
                self._finished.append(DeliveryResult(message=slot.message, error=error))
        self._wakeups.put(True)

    def _wake_thread(self) -> None:
        """Wake an idle thread if a message waits, unless one is already waking."""
        if self._waiting and not self._is_waking:
            self._is_waking = True
            self._wakeups.put(True)

    def _work(self) -> None:
        try:
            while self._wakeups.get():
                self._is_waking = False  # before the messages are read, so that none is missed
                self._run_waiting()
        except BaseException:
            self._wakeups.put(True)  # another thread has to take its place
            raise
        connections.close_all()

    def _run_waiting(self) -> None:
        thread = current_thread()
        while True:
            try:
                slot = self._waiting.popleft()
            except IndexError:
                return
            self._wake_thread()
            if slot.take(thread):
                self._begin(slot, slot.message)

    def _begin(self, slot: Slot, message: Message) -> None:
        """Run the handler. is_async is called here because it may import the module of a task."""
        try:
            is_async = self._loop is not None and self._is_async(message)
        except BaseException as error:  # noqa: BLE001 - a failed import fails the delivery
            self._finish(DeliveryResult(message=message, error=error))
            return
        if is_async and self._loop is not None:
            slot.in_loop = True
            self._loop.start(message, self._finish)
        else:
            self._finish(self._run(message))

    def _finish(self, finished: DeliveryResult) -> None:
        self._finished.append(finished)
        if not self._is_gathering:
            self._on_finished()
        elif self._have_all_finished:
            self._all_finished.put(None)

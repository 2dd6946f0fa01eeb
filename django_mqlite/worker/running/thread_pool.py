"""The threads in which handlers run, in a worker's only process or in one of its children."""

from asyncio import CancelledError
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Protocol

from django.db import DEFAULT_DB_ALIAS, connections

from ...exceptions import Interrupted
from ...logs import log_fields, log_name
from ...models import Message
from ...queue.delivery.settle import Settlement, WriteResult
from ...queue.delivery.state import Delivery
from ...queue.lists.members import are_all_lost, stand_in_of
from ...types import Completion
from ...utils.descriptors import can_open_files
from ...utils.foreign_code import get_logger, run_guarded
from ...utils.platforms import system
from ...utils.tracebacks import task_exc_info
from ..surroundings.handler_connections import handler_thread, has_open_transaction
from .event_loop import EventLoop
from .executor import Plan
from .interrupts import Interruption
from .main_thread import restoring_signals
from .pool import Pool, unstarted
from .receivers import Caller, SignalQueue
from .result import DeliveryResult, is_settled
from .stacks import sample_stacks
from .watcher import Watcher

logger = get_logger("django_mqlite.worker")


LARGE_BLOCK = 4 * 1024 * 1024
"""After a body of this size, a process returns freed blocks of this size to the system."""


class Parent(Protocol):
    """The reports of a child process to the main process, which can kill and replace it."""

    def report_start(self, message: Message) -> bool:
        """Return False if the main process has taken the message back."""

    def report_signals_sent(self, delivery: Delivery) -> None: ...

    def report_deadline(self, delivery: Delivery) -> None: ...

    def report_timeout(self, delivery: Delivery, *, overruns: bool) -> None: ...

    def report_end_of_grace(self) -> None: ...


class ThreadPool(Pool):
    """A fixed number of slots and as many threads; an async handler moves on to the event loop.

    Threads are woken one at a time, each by the previous one before it calls a handler. A thread
    whose handler returns quickly takes the next message itself, which saves a thread switch.

    Daemon threads, because a handler that never returns must not keep the process alive after its
    message has been given back. This rules out ThreadPoolExecutor.
    """

    # With the default shutdown timeout, a worker has to be gone 5 s later, and a child 3 s later.
    cleanup_timeout, save_timeout = 2.0, 0.5

    def __init__(  # noqa: PLR0913
        self,
        plan_of: Callable[[Message], Plan],
        *,
        threads: int,
        on_finished: Callable[[], None],
        send_signals: Caller = run_guarded,
        loop: EventLoop | None = None,
        on_thread_died: Callable[[BaseException], None] = lambda error: None,
        using: str = DEFAULT_DB_ALIAS,
        in_main_thread: bool = False,
        parent: Parent | None = None,
    ) -> None:
        """With `in_main_thread`, no thread is started: the main thread has to call work()."""
        super().__init__(on_finished, send_signals)
        self._slots = threads
        self._using = using
        self._deliver = restoring_signals(self._begin) if in_main_thread else self._begin
        self._send_signals = restoring_signals(send_signals) if in_main_thread else send_signals
        self.signals = SignalQueue(using, self._wake_thread, self._on_signals_sent)
        self._receivers = self.signals.in_slots
        self._plan_of = plan_of
        self._loop = loop
        self._on_thread_died = on_thread_died
        self._parent = parent
        self._watcher = Watcher(
            lambda: self.running,
            owner=self,
            in_main_thread=in_main_thread,
            is_replaceable=parent is not None,
        )
        self._beside_stuck: set[Delivery] = set()
        """The deliveries that were running when the first handler became stuck."""
        self._in_loop: set[int] = set()
        self._given_up: set[int] = set()
        self._lacks_files = False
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
    def awaited(self) -> list[Message]:
        """The running messages that can still end, so that the worker waits for them.

        That excludes stuck handlers, and all coroutines while a stuck one blocks the event loop.
        """
        stuck = self._given_up.copy()
        if stuck & self._in_loop and self._loop is not None and self._loop.is_blocked():
            stuck |= self._in_loop
        return [message for message in self.running if id(message) not in stuck]

    def timed_out(self, message: Message, *, overruns: bool) -> None:
        if self._parent is not None:
            self._parent.report_timeout(message.delivery, overruns=overruns)
        elif overruns:
            self.overruns.append(message)
            self._on_finished()

    def end_grace(self) -> None:
        """Have a child replaced. A worker's only process goes on, or a slow call would stop it."""
        if self._parent is not None:
            self._parent.report_end_of_grace()

    def give_up(self, message: Message) -> None:
        """Retire until the stuck handler has stopped, and do not wait for it at the exit."""
        if not self.is_retiring:
            self._beside_stuck = {other.delivery for other in self.running}
        with message.delivery.guard:
            if not message.delivery.has_ended:
                self._given_up.add(id(message))
        self._on_finished()

    @property
    def is_retiring(self) -> bool:
        return self._lacks_files or bool(self._given_up)

    @property
    def free(self) -> int:
        return max(0, self._slots - len(self._running | self._receivers))

    @property
    def by_process(self) -> list[list[Message]]:
        return [[*(self._running | self._receivers).values()]]

    def in_receivers(self) -> list[Message]:
        return list(self._receivers.copy().values())

    @property
    def has_receivers(self) -> bool:
        """Receivers do not count if all threads are stuck, or the process would wait for one."""
        in_threads = bool(self._receivers) and len(self._given_up) < self._slots
        return in_threads or bool(self._in_reports)

    def _check_open_files(self) -> None:
        """Retire if handlers have leaked so many descriptors that the next ones would fail."""
        if not (self._lacks_files or can_open_files()):
            self._lacks_files = True
            self.prefetch.expire()
            self._on_finished()
            logger.error("too many open files; this process will exit after its other work")

    @property
    def is_spent(self) -> bool:
        """True once a handler is stuck, and the healthy ones that ran beside it have ended.

        The process has to exit, but no other process takes over while it waits for those handlers.
        It keeps claiming until then, or one long handler would stop the queue.
        """
        return self.is_retiring and not any(m.delivery in self._beside_stuck for m in self.awaited)

    @property
    def is_saving(self) -> bool:
        return any(m.delivery.own_queries or has_open_transaction() for m in self.awaited)

    def _start(self, message: Message) -> None:
        if len(message.body) >= LARGE_BLOCK:
            system.release_freed_blocks(LARGE_BLOCK)
        self._waiting.append(message)
        self._wake_thread()

    def lend_slot(self, message: Message) -> None:
        self.signals.free_slot(message)

    def send_stranded_signals(self) -> None:
        if self.signals.unsent and self._threads:
            in_threads = (m for m in self.running if id(m) not in self._in_loop)
            if sum(not m.delivery.has_ended for m in in_threads) >= self._slots:
                self.signals.send_aside(self._call_aside, 0)

    def _on_signals_sent(self, message: Message) -> None:
        self.may_have_enqueued = True  # first, or a burst could end
        self.signals.free_slot(message)
        if self._parent is not None:
            self._parent.report_signals_sent(message.delivery)
        elif self.free:  # otherwise, a wakeup would split a batch of prefetched messages
            self._on_finished()

    def _give_back(self, message: Message) -> None:
        message.delivery.end()
        self._report(unstarted(message))

    def _watch(self, delivery: Delivery) -> None:
        self._watcher.watch(delivery)
        if self._parent is not None:
            self._parent.report_deadline(delivery)

    def _commit_in_batch(self, message: Message, completion: Completion) -> bool:
        answer: SimpleQueue[WriteResult] = SimpleQueue()
        self._report(Settlement(message, completion, on_written=answer.put, is_awaited=True))
        return answer.get().is_committed

    def end_lease(self, message: Message, *, discarded: bool) -> None:
        if stand_in := stand_in_of(message, self.running):  # the others need the code to go on
            if not is_settled(message):
                message.delivery.claim.lose()
            if not are_all_lost(stand_in.delivery.members):
                return
        self._watcher.end_lease(stand_in or message, discarded=discarded)

    def stacks(self) -> dict[str, list[str]]:
        return sample_stacks(self.running)

    def _free_slot(self, message: Message) -> None:
        self._in_loop.discard(id(message))
        self._given_up.discard(id(message))

    def close(self) -> None:
        """End idle threads and close their connections; do not wait for running handlers."""
        self._is_closed = True
        for _ in range(self._slots):
            self._wakeups.put(False)
        self.signals.send_aside(self._call_aside, self.save_timeout)
        if not self.is_busy:
            for thread in self._threads:
                thread.join()
        if self._loop is not None:
            self._loop.close()

    def _wake_thread(self) -> None:
        """Wake an idle thread if work waits, unless one is already waking."""
        if (self._waiting or self.signals.unsent) and not self._is_waking:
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
            if self.signals.unsent:
                self.signals.send(self._send_signals)
            try:
                message = self._waiting.popleft()
            except IndexError:
                return
            self._wake_thread()
            self._deliver(message)

    def _begin(self, message: Message) -> None:
        """Run the attempt. Its plan is looked up here, because that may import a task's module."""
        delivery = message.delivery
        delivery.watch_deadline(self._watch)
        delivery.ending.commit_with(self._commit_in_batch)
        if self._parent is not None and not self._parent.report_start(message):
            self._give_back(message)
            return
        try:
            plan = self._plan_of(message)
        except BaseException as error:  # noqa: BLE001 - a failed import fails the delivery
            self._finish(DeliveryResult(message=message, error=error))
            return
        if plan.handler.keeps_log:
            delivery.keep_log()
        if plan.handler.is_async and self._loop is not None:
            self._in_loop.add(id(message))
            self._loop.start(plan.run_async, message, self._finish)
        else:
            self._finish(plan.run(message))

    def _finish(self, finished: DeliveryResult) -> None:
        delivery = finished.message.delivery
        if delivery.is_withdrawn and finished.error is not None and not delivery.timer.is_overdue:
            self._give_back(finished.message)
            return
        delivery.end()
        if finished.error is not None or delivery.ending.retry_cause is not None:
            self._check_open_files()
        if finished.error is not None:
            _note_error(finished, finished.error)
        settlement, is_in_loop = finished.settlement(), id(finished.message) in self._in_loop
        if has_receivers := finished.may_have_receivers:
            self.signals.divert(settlement)
        if self.prefetch.messages and (successor := self._pass_slot(settlement)):
            self._waiting.append(successor)
            if is_in_loop:  # a handler thread would take the next message itself
                self._wake_thread()
            return
        if has_receivers:
            self.signals.keep_slot(finished.message)
        self._report(settlement)


def _note_error(finished: DeliveryResult, error: BaseException) -> None:
    if finished.message.delivery.is_interrupted:
        _blame_shutdown(finished.message, error)
    elif finished.settled:
        _log_failed_after_settle(finished, error)


def _blame_shutdown(message: Message, error: BaseException) -> None:
    """Keep the attempt from counting. An error of its cleanup is not stored, so it is logged."""
    message.delivery.ending.blame_shutdown()
    if not isinstance(error, Interruption | Interrupted | CancelledError):
        logger.warning(
            "%s raised an error after the shutdown had interrupted it",
            log_name(message),
            exc_info=task_exc_info(error),
            extra=log_fields(message),
        )


def _log_failed_after_settle(finished: DeliveryResult, error: BaseException) -> None:
    message = finished.message
    if message.delivery.is_settled and finished.returned is not None:  # the settle has recorded it
        return
    logger.error(
        "%s raised an error after its attempt had ended; the outcome does not change",
        log_name(message),
        exc_info=task_exc_info(error),
        extra=log_fields(message),
    )

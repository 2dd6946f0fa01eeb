"""The inside of a child: run the messages of the main process, and report their outcomes.

A child never claims or renews, and connects to the database only for its handlers.
"""

import math
import multiprocessing
import os
import pickle
import selectors
import time
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime
from functools import partial
from queue import SimpleQueue
from threading import Lock
from typing import Any, cast

from django.db import Error, connections

from ... import timing
from ...handlers import get_handlers
from ...models import Message
from ...queue.delivery.progress import write_newest_progress
from ...queue.delivery.settle import Settlement, WriteResult
from ...queue.delivery.state import Delivery
from ...queue.lists.members import leased
from ...queue.support.base import plain_instances
from ...transactions.notifier import database_path
from ...types import State
from ...utils.error_text import is_requested
from ...utils.foreign_code import get_logger, run_guarded
from ...utils.formatting import queue_labels
from .. import database_errors
from ..running.local_pool import local_pool
from ..running.main_thread import swap_threads
from ..running.pool import unstarted
from ..running.result import DeliveryResult, is_settled
from ..running.thread_pool import ThreadPool
from ..shutdown import Shutdown
from ..surroundings import log_capture
from ..surroundings.cleanup import clean_up_connections, close_old_connections
from ..surroundings.handler_connections import has_open_transaction
from ..surroundings.sync_threads import SyncThread
from ..upkeep.memory_limit import Memory
from ..upkeep.watchdogs import make_names_absolute
from . import protocol
from .channel import Channel
from .protocol import Token
from .readiness import report_ready

logger = get_logger("django_mqlite.worker")

HEARTBEAT_INTERVAL = 1.0

EXIT_INTERVAL = 0.02
"""Seconds between two checks of whether a retiring child may exit."""


DEADLINE_TOLERANCE_MS = 100
"""A deadline that has moved less than this is not reported again."""

LOG_INTERVAL = 0.05
"""Seconds between two reports of a long log, so that a flood of lines does not slow the worker."""


class ChildRunner:
    """One thread follows the orders. Handlers send their reports from their own threads."""

    _pool: ThreadPool

    def __init__(self, channel: Channel, shutdown: Shutdown) -> None:
        self._channel, self._shutdown = channel, shutdown
        self._orders: deque[Any] = deque()
        while not self._orders:
            self._receive()
        self._options, index, self._mark, self._start_log_level = self._orders.popleft()
        process = multiprocessing.current_process()
        vars(process).update(index=index, start_log_level=self._start_log_level)
        self._memory = Memory(self._options.max_memory_mb)
        self._unanswered: dict[Token, Settlement] = {}
        self._deadlines: dict[Token, int | None] = {}
        self._start_by: dict[Token, float] = {}
        self._late: dict[Token, SimpleQueue[datetime | None]] = {}
        self._taken_back: set[Delivery] = set()
        self._reporting = Lock()
        self._side_thread: SyncThread | None = None
        self._side_call: Future[None] | None = None
        self._has_run = self._may_exit = self._is_leaving = False
        self._waiting_since = math.inf
        self._retiring: protocol.Retiring | None = None

    def run(self) -> int:
        """Return the exit code. If handlers are still running, exit at once instead."""
        options, shutdown = self._options, self._shutdown
        make_names_absolute()
        log_capture.listeners.append(self._report_line)
        with local_pool(
            options,
            get_handlers(),
            shutdown,
            on_finished=self._report_outcomes,
            parent=self,
            mark=self._mark,
        ) as self._pool:
            if self._memory.exceeded and not options.embedded:
                return 1
            shutdown.on_request(self._retire)
            connections.close_all()  # the connections of the startup would stay open and unused
            if options.in_main_thread:
                swap_threads(self._serve, self._pool, shutdown.exit_now)
            else:
                self._serve()
        if self._pool.may_run_code:  # it would keep the interpreter from exiting, or crash it
            shutdown.exit_now(int(shutdown.failed))
        return int(shutdown.failed)

    # Orders

    def _serve(self) -> int:
        """Follow the orders until it is time to exit; return the exit code."""
        options = self._options
        report_ready()
        if self._shutdown.requested:
            self._retire()
        self._channel.send(protocol.Ready())
        queues = ", ".join(queue_labels(options.queues, options.queue_threads))
        text = "worker %s serves %s in process %d"
        logger.log(self._start_log_level, text, options.name, queues, os.getpid())
        beat_at = time.monotonic() + HEARTBEAT_INTERVAL
        with selectors.DefaultSelector() as selector:
            selector.register(self._channel, selectors.EVENT_READ)
            while not self._is_done:
                is_ending = self._may_exit or self._shutdown.requested
                seconds = EXIT_INTERVAL if is_ending else beat_at - time.monotonic()
                if not self._orders and selector.select(seconds):
                    self._receive()
                while self._orders:
                    self._follow(self._orders.popleft())
                if time.monotonic() >= beat_at:
                    beat_at = time.monotonic() + HEARTBEAT_INTERVAL
                    self._beat()
        self._leave()
        if self._side_thread is not None and not self._is_writing:
            self._side_thread.close()
        return int(self._shutdown.failed)

    def _receive(self) -> None:
        try:
            self._orders += self._channel.receive()
        # The main process has died, so nobody renews the leases. If the handlers went on, they
        # would run beside their own retries.
        except EOFError:
            self._shutdown.exit_now(1)

    def _follow(self, order: Any) -> None:
        match order:
            case protocol.Start():
                self._start(order)
            case protocol.MayStart(token, locked_until):
                self._late.pop(token).put(locked_until)
            case protocol.Written():
                self._accept_answer(order)
            case protocol.EndLease():
                self._end_lease(order)
            case protocol.Exit():
                self._may_exit, self._waiting_since = True, time.monotonic()
            case protocol.Stop(requested_at, deadline):
                self._shutdown.deadline = deadline
                self._shutdown.request(at=requested_at)

    def _start(self, order: protocol.Start) -> None:
        if isinstance(clock := timing.clock_in_use(), timing.SystemClock):
            clock.offset_ms = order.clock_offset_ms
        (message,) = plain_instances(Message, self._options.using, [order.message])
        message.delivery = Delivery.of(order.claim)
        if order.members:
            values, tokens = zip(*order.members, strict=True)
            members = plain_instances(Message, self._options.using, values)
            for member, token in zip(members, tokens, strict=True):
                member.claimed_token = token
                if order.claim.in_flight_limited:  # so that a settle here wakes other workers
                    member.delivery.claim.mark_limited()
            message.delivery.stand_in_for(members)
        self._start_by[message.claimed_token] = order.start_by
        self._pool.start(message)

    def _end_lease(self, order: protocol.EndLease) -> None:
        for message in leased(self._pool.running):
            if message.claimed_token == order.token:
                self._pool.end_lease(message, discarded=order.discarded)

    def _accept_answer(self, answer: protocol.Written) -> None:
        if (settlement := self._unanswered.pop(answer.token, None)) is None:
            return
        message = settlement.message
        if answer.is_committed:
            message.state, message.finished_at = answer.state, answer.finished_at
        for member, own in zip(message.delivery.members, answer.members, strict=False):
            member.state, member.finished_at = own.state, own.finished_at
        if settlement.on_written is not None:
            result = WriteResult(answer.is_committed, answer.dead_letter, answer.members)
            settlement.on_written(result)

    # Reports

    def _report_outcomes(self) -> None:
        with self._reporting:
            for settlement in cast("list[Settlement]", self._pool.take_finished()):
                if self._is_leaving:
                    continue
                if settlement.message.delivery.log is not None:
                    self._report_log(settlement.message.delivery)
                if settlement.is_awaited:
                    self._report_commit(settlement)
                    continue
                if settlement.message.delivery in self._taken_back:
                    self._taken_back.remove(settlement.message.delivery)
                    continue
                self._has_run = True
                # Retire before reporting the end, or the main process could send another message.
                if self._memory.exceeded:
                    self._retire()
                self._report_end(settlement)
            if self._pool.is_retiring:
                self._retire()

    def _report_commit(self, settlement: Settlement) -> None:
        token = settlement.message.claimed_token
        self._unanswered[token] = settlement
        try:
            self._channel.send(protocol.Commit(token, pickle.dumps(settlement.outcome)))
        except Exception:  # noqa: BLE001 - the handler commits it instead
            self._accept_answer(protocol.Written(token, False, State.LOCKED, None))

    def _report_end(self, settlement: Settlement) -> None:
        message = settlement.message
        delivery, outcome = message.delivery, None
        if not is_settled(message):
            try:
                outcome = pickle.dumps((settlement.outcome, delivery.ending.follow_up))
            except Exception as error:  # noqa: BLE001 - it fails only this delivery
                delivery.ending.follow_with(None)
                self._pool.signals.divert(settlement := DeliveryResult(message, error).settlement())
                return self._report_end(settlement)
        if wants_answer := settlement.on_written is not None:
            self._unanswered[delivery.token] = settlement
        self._deadlines.pop(delivery.token, None)
        report = protocol.Ended(
            token=delivery.token,
            outcome=outcome,
            details=settlement.details,
            is_requested=is_requested(settlement.error),
            ended_ms=settlement.ended_ms,
            state=message.state,
            summary=delivery.summary(),
            wants_answer=wants_answer,
        )
        self._channel.send(report)
        return None

    def report_start(self, message: Message) -> bool:
        token = message.claimed_token
        start_by, unsent = self._start_by.pop(token), [protocol.Started(token)]
        if time.monotonic() < start_by:
            self._channel.send(unsent.pop())
            if time.monotonic() < start_by:  # again after the report; see protocol.Start
                return True
        self._late[token] = answer = SimpleQueue[datetime | None]()
        self._channel.post(*unsent, protocol.Late(token))
        if locked_until := answer.get():
            message.locked_until = locked_until
        else:
            self._taken_back.add(message.delivery)
        return locked_until is not None

    def report_signals_sent(self, delivery: Delivery) -> None:
        self._channel.send(protocol.SignalsSent(delivery.token))

    def report_deadline(self, delivery: Delivery) -> None:
        deadline, known = delivery.deadline, self._deadlines.get(delivery.token)
        is_near = deadline and known and abs(deadline - known) < DEADLINE_TOLERANCE_MS
        if not (is_near or deadline == known or delivery.timer.is_overdue):
            self._deadlines[delivery.token] = deadline
            self._channel.send(
                protocol.Deadline(delivery.token, deadline, delivery.timer.timeout_ms)
            )

    def report_timeout(self, delivery: Delivery, *, overruns: bool) -> None:
        self._channel.post(protocol.TimedOut(delivery.token, delivery.timer.stack, overruns))

    def _report_line(self, delivery: Delivery) -> None:
        log = delivery.start_log()
        if not log.is_long or time.monotonic() - log.sent_at >= LOG_INTERVAL:
            log.sent_at = time.monotonic()
            self._report_log(delivery)

    def _report_log(self, delivery: Delivery) -> None:
        if lines := delivery.log and delivery.log.take_unsent():
            self._channel.post(protocol.Logged(delivery.token, lines, delivery.keeps_log))

    def report_end_of_grace(self) -> None:
        self._channel.post(protocol.PastGrace())

    def _beat(self) -> None:
        self._channel.post(protocol.Heartbeat(self._pool.stacks()))
        with self._reporting:  # or the lines could follow the report of the end
            for message in self._pool.running:
                self._report_log(message.delivery)
        self._pool.send_stranded_signals()
        if any(m.delivery.progress.unwritten for m in self._pool.running) and not self._is_writing:
            self._side_thread = self._side_thread or SyncThread(
                lambda _: self._shutdown.exit_now(1), self._options.using
            )
            self._side_call = self._side_thread.submit(partial(run_guarded, self._write_progress))
        if self._has_run and self._memory.exceeded:
            self._retire()

    @property
    def _is_writing(self) -> bool:
        return self._side_call is not None and not self._side_call.done()

    def _write_progress(self) -> None:
        """Write the progress that set_progress() has throttled. The next beat tries again."""
        close_old_connections()
        with suppress(Error):
            write_newest_progress(self._options.using, self._pool.running)
        clean_up_connections()

    # The end

    def _leave(self) -> None:
        """Give back the deliveries that still wait, for example for the event loop or a lock.

        The others count as interrupted, however they react when the exit kills their subprocesses.
        """
        with self._reporting:
            self._is_leaving = True
            for message in self._pool.running:
                self._report_log(message.delivery)
                if not message.delivery.timer.is_overdue and message.delivery.withdraw():
                    self._report_end(unstarted(message))
        positions = {m.claimed_token: m.delivery.progress.position for m in self._pool.running}
        self._channel.send(protocol.Leaving(positions))

    def _retire(self) -> None:
        if (report := protocol.Retiring(is_stuck=self._pool.is_retiring)) != self._retiring:
            self._retiring = report
            self._channel.send(report)

    @property
    def _is_done(self) -> bool:
        if not (self._may_exit or self._shutdown.requested):
            return False
        with self._reporting:  # a finished delivery is either in the pool, or has been reported
            has_work = bool(self._pool.awaited)
            is_reporting = bool(self._unanswered or self._pool.has_receivers or self._is_writing)
        if (left := self._shutdown.seconds_left(self._options.shutdown_timeout)) > 0:
            return self._may_exit and (not (has_work or is_reporting) or self._blocks_sqlite())
        if (left := left + self._pool.cleanup_timeout) > 0:
            return not (has_work or is_reporting)
        is_saving = is_reporting or self._pool.is_saving
        return not is_saving or left <= -self._pool.save_timeout

    def _blocks_sqlite(self) -> bool:
        """Return True if this process has to exit so that SQLite's write lock is released.

        A stuck handler may hold the lock on a connection that Django does not know, so it cannot be
        rolled back. The other handlers then cannot store their outcomes, and waiting for them would
        never end. The sign of this is that they have all waited for GIVE_UP_AFTER.
        """
        is_waiting = all(message.delivery.own_queries for message in self._pool.awaited)
        if not (self._pool.is_retiring and is_waiting) or has_open_transaction():
            self._waiting_since = time.monotonic()
        has_waited = time.monotonic() - self._waiting_since >= database_errors.GIVE_UP_AFTER
        return has_waited and database_path(self._options.using) is not None

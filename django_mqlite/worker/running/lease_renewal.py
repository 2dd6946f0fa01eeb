"""Renew the leases of running handlers, and notify a handler whose lease has ended."""

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import filterfalse
from threading import Thread

from django.db import Error, connections

from ... import timing
from ...models import Message
from ...queue import lookup
from ...queue.delivery.progress import PROGRESS_INTERVAL_MS, write_newest_progress
from ...queue.lists.members import leased
from ...queue.workers import ended_leases
from ...timing import EPOCH
from ...transactions import close_broken_connection, service_connection
from ...utils.database_advice import advice
from ...utils.engines import engine_of
from ..brief_logger import logger
from ..shutdown import Shutdown
from .cancellation_leases import CancellationRenewal
from .pool import Pool
from .result import is_settled

MAX_CHECK_INTERVAL = 0.1
"""Maximum seconds until a new message is checked: a third of the shortest renewable lease."""

MIN_CHECK_INTERVAL = 0.01

IDLE_CHECK_INTERVAL = 1.0
"""Seconds between two checks while no handler runs; starting a message ends the wait."""

LIST_CHECK_INTERVAL = timedelta(seconds=1)
"""The time between two checks of a list's many leases, unless a sixth of a lease is shorter."""


class LeaseRenewer:
    """Renew leases in a separate thread with its own connection, so that no consumer delays it."""

    def __init__(
        self,
        using: str,
        pool: Pool,
        *,
        unsettled: Callable[[], list[Message]] = list,
        on_failed: Callable[[], None] = lambda: None,
    ) -> None:
        """Create a renewer for the pool's messages, and the `unsettled` ones that have left it.

        `on_failed` is called if renewal fails permanently, so the worker must end.
        """
        self._using = using
        self._pool = pool
        self._unsettled = unsettled
        self._on_failed = on_failed
        self._shutdown = Shutdown()
        self._lost: set[str | None] = set()
        self._renewed: dict[str | None, datetime] = {}
        self._lists_checked: dict[str | None, datetime] = {}
        self._members: list[Message] = []
        """The members of the lists that this poll checks."""
        self._cancellations = CancellationRenewal(using)
        self._version: int | None = None
        self._notice_at = 0.0
        self._notice_pause = MAX_CHECK_INTERVAL * (engine_of(connections[using]).query_cost - 1)
        self._failing = False
        self._progress_at = 0
        self._thread = Thread(target=self._run, name="mqlite-lease-renewer", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop renewing. Call this after the last handler has ended."""
        self._shutdown.request()
        self._pool.busy.set()
        self._thread.join(timeout=5)

    def _run(self) -> None:
        try:
            with service_connection(self._using):
                while not self._shutdown.wait(self.poll()):
                    self._wait_while_idle()
        except BaseException:
            logger.exception(
                "the heartbeat for running attempts failed; the worker is shutting down"
            )
            self._on_failed()
        finally:
            connections.close_all()

    def _wait_while_idle(self) -> None:
        self._pool.busy.clear()  # before the check, so that a message started after it is noticed
        is_idle = not (self._messages() or self._shutdown.requested)
        if is_idle and self._pool.busy.wait(IDLE_CHECK_INTERVAL):
            self._shutdown.wait(MIN_CHECK_INTERVAL)  # let the new handler take the GIL first

    def poll(self) -> float:
        """Find ended leases and renew due ones, with one statement each; return seconds to wait.

        A lease is due once a third of it has passed.
        """
        self._forget_ended()
        self._choose_lists()
        try:
            self._notice_ended_leases()
            self._renew(
                [message for message in self._under_lease() if self._renew_in(message) <= 0]
            )
            self._cancellations.renew(filterfalse(self._has_lease, self._running()))
            self._write_progress()
        except Error as error:
            if not self._failing:
                logger.warning(
                    "could not send a heartbeat: %s (%s); retrying", error, advice(error)
                )
            self._failing = True
            close_broken_connection(self._using)
            self._version = None  # the versions of two connections cannot be compared
            return MAX_CHECK_INTERVAL
        self._failing = False
        # A lease that is still due has expired while another transaction locks its row. That can
        # last long, so it must not make this thread poll at the shortest interval.
        next_renewals = [left for left in map(self._renew_in, self._under_lease()) if left > 0]
        return max(MIN_CHECK_INTERVAL, min([MAX_CHECK_INTERVAL, *next_renewals]))

    def _messages(self) -> list[Message]:
        return [*self._pool.running, *self._unsettled()]

    def _choose_lists(self) -> None:
        self._members, now = [], _now()
        for stand_in in (message for message in self._messages() if message.delivery.members):
            token, claimed_at = stand_in.claimed_token, stand_in.claimed_at
            interval = min(LIST_CHECK_INTERVAL, (stand_in.locked_until - claimed_at) / 6)
            if abs(now - self._lists_checked.get(token, claimed_at)) >= interval:
                self._lists_checked[token] = now
                self._members += stand_in.delivery.members
                self._version = None  # an earlier poll may have seen the commit of a discard

    def _running(self) -> list[Message]:
        return [*(m for m in self._pool.running if not m.delivery.members), *self._members]

    def _forget_ended(self) -> None:
        running = {message.claimed_token for message in self._messages()}
        self._lists_checked = {t: at for t, at in self._lists_checked.items() if t in running}
        if self._lists_checked and not self._members:
            return  # the members of long lists would be read ten times a second
        running.update(message.claimed_token for message in leased(self._messages()))
        self._lost &= running
        self._renewed = {token: at for token, at in self._renewed.items() if token in running}

    def _notice_ended_leases(self) -> None:
        """Notify the handlers whose leases an operator or a reaper has ended.

        Reads all leases at once, and only if another connection has committed since the last time.
        """
        held = [message for message in self._under_lease() if not message.delivery.has_ended]
        if not held or time.monotonic() < self._notice_at:
            return
        self._notice_at = time.monotonic() + self._notice_pause
        version = lookup.data_version(self._using)
        if version == self._version:
            return
        self._version = version
        ended = ended_leases(self._using, [lease for message in held if (lease := message.lease)])
        for message in held:
            if message.claimed_token in ended:
                self._end_lost(message, discarded=ended[message.claimed_token])

    def _end_lost(self, message: Message, *, discarded: bool) -> None:
        if is_settled(message):  # its own settle, which sets the state before it commits
            return
        self._lost.add(message.claimed_token)
        if self._pool.prefetch.has(message):
            self._pool.prefetch.expire()
        if not message.delivery.has_ended:  # otherwise the consumer finds out, and logs it
            self._pool.end_lease(message, discarded=discarded)

    def _under_lease(self) -> list[Message]:
        singles = (message for message in self._messages() if not message.delivery.members)
        return list(filter(self._has_lease, [*singles, *self._members]))

    def _has_lease(self, message: Message) -> bool:
        return not is_settled(message) and message.claimed_token not in self._lost

    def _renew_in(self, message: Message) -> float:
        """Return the seconds until a third of the lease has passed."""
        since = self._renewed.get(message.claimed_token, message.claimed_at)
        third: timedelta = (message.locked_until - since) / 3
        remaining: timedelta = since + third - _now()
        return remaining.total_seconds()

    def _renew(self, due: list[Message]) -> None:
        """Renew the leases, without waiting for rows that another transaction has locked.

        Such a lease is due again after a third of its remaining time.
        """
        if not due:
            return
        now = _now()  # before the renewal, so that a stall after it cannot delay the next one
        renewed = Message.objects.db_manager(self._using).renew_many(due, wait=False)
        for message, is_renewed in zip(due, renewed, strict=True):
            if is_renewed:
                self._renewed[message.claimed_token] = now
            elif message.lease is not None and not is_settled(message):
                ended = ended_leases(self._using, [message.lease])
                self._end_lost(message, discarded=any(ended.values()))

    def _write_progress(self) -> None:
        """Write the progress that set_progress() has throttled, once a second."""
        if abs(timing.now_ms() - self._progress_at) >= PROGRESS_INTERVAL_MS:
            self._progress_at = timing.now_ms()
            with suppress(Error):  # it is tried again, and renewals report a failing database
                write_newest_progress(self._using, self._under_lease())


def _now() -> datetime:
    return EPOCH + timedelta(milliseconds=timing.now_ms())

"""Keep a worker's SMTP connections open, and leave a server alone while it refuses mail."""

import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from random import random
from smtplib import SMTP, SMTPSenderRefused, SMTPServerDisconnected
from threading import Condition, Thread
from typing import Any, NamedTuple

from django.core.mail.backends import smtp as django_smtp

from .. import timing
from ..conf import declared_config, get_settings
from ..exceptions import Retry
from ..models import Message
from ..utils.foreign_code import get_logger
from . import smtp
from .attempt import Attempt, offer
from .failures import Failure, Verdict, summary_of
from .stored import StoredEmail

logger = get_logger("django_mqlite.worker")

CONNECT_TIMEOUT = 30.0
"""Seconds to wait for an SMTP connection if the project sets no timeout."""

QUIT_TIMEOUT = 1.0
IDLE_TIMEOUT = 5.0
"""Seconds after which an unused connection is closed. Exchange Online takes a mail every two."""

MAX_FAILURES = 3
"""After this many failures in a row, the server is at fault rather than the mails."""

MAX_KINDS = 10
"""If mail fails for more senders and priorities than this, all mail is likely to."""

FIRST_PAUSE_MS, MAX_PAUSE_MS = 5_000, 60_000
"""The time without attempts after a server has refused mail. It doubles with each failure."""

MIN_POSTPONEMENT_MS, MAX_POSTPONEMENT_MS = 1_000, 600_000

ACCOUNT = ("host", "port", "username", "password", "use_tls", "use_ssl", "ssl_certfile")
"""The options of an SMTP backend that its connection depends on."""


class Mail(NamedTuple):
    """A mail to offer. Each offer creates its own `email`, because a backend may change it."""

    message: Message
    sender: str
    email: Callable[[], StoredEmail]

    @property
    def kind(self) -> Hashable:
        return self.sender, self.message.priority


class Outage:
    """The failures of a server since its last success, and the pause that follows from them.

    A server may refuse only one newsletter or one sender. Unless it refuses the connection itself,
    the pause therefore applies to mail with the sender and the priority of a failed one.
    """

    def __init__(self) -> None:
        self._failures = self._since = self._until = self._pause_ms = 0
        self._kinds: set[Hashable] = set()
        self._affects_all = False
        self._cause = ""

    def record(self, mail: Mail, failure: Failure, *, affects_all: bool) -> None:
        """Count a failure, and start a pause if the server is at fault."""
        if mail.message.delivery_count > 1 and not affects_all:
            return  # a few mails that always fail would keep the others waiting
        now = timing.now_ms()
        self._failures, self._since = self._failures + 1, self._since or now
        self._affects_all = affects_all or len(self._kinds) == MAX_KINDS
        if not self._affects_all:
            self._kinds.add(mail.kind)
        self._cause = type(failure.error).__name__
        if (affects_all or self._failures >= MAX_FAILURES) and now >= self._until:
            self._pause_ms = min(2 * self._pause_ms or FIRST_PAUSE_MS, MAX_PAUSE_MS)
            self._until = now + self._pause_ms
            logger.warning(
                "mail is paused for %d s after %s: %s; waiting mail is postponed",
                self._pause_ms // 1_000, self._cause, failure.summary,
            )  # fmt: skip

    def end(self) -> None:
        if self._until:
            logger.info("the mail server accepts mail again")

    def postpone(self, mail: Mail) -> None:
        """Raise Retry during a pause."""
        now = timing.now_ms()
        is_paused = 0 < self._until - now <= MAX_PAUSE_MS  # the clock may have been set back
        if is_paused and (self._affects_all or mail.kind in self._kinds):
            text = f"not attempted, because another mail has just failed with {self._cause}"
            raise Retry(text, delay=self._delay_ms(mail.message, now) / 1_000, counts=False)

    def _delay_ms(self, message: Message, now: int) -> float:
        """Return a new mail soon, because another worker may be able to send it.

        In a long outage, the delay outgrows the pause, and sooner for bulk mail: each postponement
        is a write, and only 1,000 of them are not counted as attempts.
        """
        waited = now - max(self._since, timing.epoch_ms(message.enqueued_at))
        share = random() / 2 if message.priority < 0 else 0.05
        delay_ms = max(min(waited, self._until - now), share * waited, MIN_POSTPONEMENT_MS)
        return min(delay_ms, MAX_POSTPONEMENT_MS)


class NotConnected(Exception):
    """No session could be opened."""

    def __init__(self, failure: Failure) -> None:
        self.failure = failure


@dataclass(slots=True)
class Session:
    """A real backend, with its connection."""

    backend: Any
    context: object
    """The session is reused only for a mail with the same context."""
    timeout: float | None = None
    idle_since: float = 0

    def __post_init__(self) -> None:
        backend = self.backend
        timeout = getattr(backend, "timeout", None)
        if _is_smtp(backend):
            self.timeout, backend.timeout = timeout, timeout or CONNECT_TIMEOUT
        elif hasattr(backend, "esp_name") and isinstance(timeout, int | float | tuple):
            to_connect, to_read = timeout if isinstance(timeout, tuple) else (timeout, timeout)
            backend.timeout = (to_connect, to_read and max(to_read, smtp.REPLY_TIMEOUT))

    @property
    def is_connected(self) -> bool:
        connection = getattr(self.backend, "connection", None)
        return isinstance(connection, SMTP) and connection.sock is not None

    def prepare_next(self, attempt: Attempt) -> bool:
        """End a failed transaction, as smtplib may not; return whether another mail can follow."""
        if not self.is_connected or attempt.late_error is not None or _is_stale(attempt):
            return False
        if attempt.failure is None:
            return True
        with suppress(OSError):
            is_answered = attempt.failure.verdict < Verdict.UNCONFIRMED
            return is_answered and self.backend.connection.rset()[0] == 250
        return False

    def close(self) -> None:
        """Close the backend. The reply to QUIT does not change the fate of a mail."""
        connection: Any = getattr(self.backend, "connection", None)
        with suppress(Exception):
            if self.is_connected:
                connection.sock.settimeout(QUIT_TIMEOUT)
            self.backend.close()
        if isinstance(connection, SMTP):
            connection.close()


class Server:
    """The sessions of this process with one account of a server, and their failures."""

    def __init__(self, *, keeps_connections: bool) -> None:
        self._keeps_connections = keeps_connections
        self._changed = Condition()
        self._idle: list[Session] = []
        self._in_use = 0
        self._is_opening = self._has_closer = False
        self._full_until = 0
        self._outage = Outage()

    def send(self, mail: Mail, backend: Any) -> Attempt:
        """Offer the mail on an open connection, or else on one of `backend`. Raises Retry."""
        new = Session(backend, _context_of(mail.message, backend))
        while True:
            try:
                session, attempt = self._acquire(mail, new), None
            except NotConnected as error:
                return Attempt(failure=error.failure)
            try:
                attempt = offer(mail.email(), session.backend, timeout=session.timeout)
                if session is new or not _is_stale(attempt):
                    return self._record(mail, attempt)
            finally:
                self._release(session, attempt)

    def _acquire(self, mail: Mail, new: Session) -> Session:
        """Return an idle session, or open the new one. Raises NotConnected and Retry."""
        while True:
            with self._changed:
                self._outage.postpone(mail)
                if _is_smtp(new.backend) and not (self._idle or self._may_open(mail.message)):
                    self._changed.wait()
                    continue
                idle = self._idle.pop() if self._idle else None
                self._in_use += 1
                self._is_opening |= idle is None
            if idle is None:
                if self._open(mail, new):
                    return new
            elif idle.context == new.context:
                return idle
            else:
                self._release(idle, None)

    def _may_open(self, message: Message) -> bool:
        """Connections are opened one by one, so that a wrong password is tried only once."""
        queue = message.queue
        limit = (get_settings().queues.get(queue) or declared_config(queue, {}, "")).max_in_flight
        is_full = 0 < limit <= self._in_use or timing.now_ms() < self._full_until
        return not self._in_use or not (self._is_opening or is_full)

    def _open(self, mail: Mail, session: Session) -> bool:
        """Return False if the server refuses a further connection, but another one is working."""
        is_open = False
        try:
            session.backend.open()
            is_open = True
        except Exception as error:  # noqa: BLE001 - no error here is the fault of the mail
            session.close()
            failure = Failure(Verdict.UNAVAILABLE, error, summary_of(error))
            with self._changed:
                if _is_smtp(session.backend) and self._in_use + len(self._idle) > 1:
                    self._full_until = timing.now_ms() + MAX_PAUSE_MS
                    return False
                self._outage.record(mail, failure, affects_all=True)
            raise NotConnected(failure) from None
        finally:
            with self._changed:
                self._is_opening = False
                self._in_use -= not is_open
                self._changed.notify_all()
        return True

    def _release(self, session: Session, attempt: Attempt | None) -> None:
        is_kept = self._keeps_connections and attempt is not None and session.prepare_next(attempt)
        if not is_kept:
            session.close()
        with self._changed:
            self._in_use -= 1
            if is_kept:
                session.idle_since = time.monotonic()
                self._idle.append(session)
                if not self._has_closer:
                    Thread(target=self._close_idle, name="mqlite-mail", daemon=True).start()
                    self._has_closer = True
            self._changed.notify_all()

    def _record(self, mail: Mail, attempt: Attempt) -> Attempt:
        with self._changed:
            if attempt.sent:
                self._outage.end()
                self._outage = Outage()
            elif attempt.failure and attempt.failure.verdict >= Verdict.UNAVAILABLE:
                self._outage.record(mail, attempt.failure, affects_all=False)
        return attempt

    def _close_idle(self) -> None:
        while True:
            time.sleep(IDLE_TIMEOUT / 5)
            self.close(idle_for=IDLE_TIMEOUT)
            with self._changed:
                if not self._idle:
                    self._has_closer = False
                    return

    def close(self, *, idle_for: float = 0) -> None:
        """Close the connections that have been unused for this many seconds."""
        with self._changed:
            latest = time.monotonic() - idle_for
            expired = [session for session in self._idle if session.idle_since <= latest]
            del self._idle[: len(expired)]
        for session in expired:
            session.close()


def _is_smtp(backend: object) -> bool:
    return isinstance(backend, django_smtp.EmailBackend)


def _context_of(message: Message, backend: object) -> object:
    """Return what a subclass may use to choose an account or a signing key, such as the tenant."""
    if type(backend) is django_smtp.EmailBackend:
        return None
    options = {name: value for name, value in vars(backend).items() if isinstance(value, str | int)}
    return message.properties, options


def _is_stale(attempt: Attempt) -> bool:
    """Return whether the server has ended an old session, or wants a new one for further mail."""
    failure = attempt.failure
    if failure is None or failure.verdict != Verdict.UNAVAILABLE or attempt.has_sent_data:
        return False
    is_closed = isinstance(failure.error, SMTPServerDisconnected) or failure.summary == "SMTP 421"
    return is_closed or isinstance(failure.error, SMTPSenderRefused)


class Servers:
    """The servers that this process sends mail to."""

    def __init__(self) -> None:
        self._known: dict[Hashable, Server] | None = None

    @contextmanager
    def remembered(self) -> Iterator[None]:
        """Keep connections and failures from one mail to the next, as drain() must not."""
        known: dict[Hashable, Server] = {}
        self._known = known
        try:
            yield
        finally:
            self._known = None
            for server in list(known.values()):
                server.close()

    def of(self, backend: Any) -> Server:
        """Return the server of a new backend, whose options may depend on the mail's tenant."""
        if (known := self._known) is None:
            return Server(keeps_connections=False)
        is_smtp = _is_smtp(backend)
        names = ACCOUNT if is_smtp else ("alias",)
        key = (type(backend), *(str(getattr(backend, name, None)) for name in names))
        return known.get(key) or known.setdefault(key, Server(keeps_connections=is_smtp))

"""Offer mail to a server, on the few SMTP connections that a worker keeps open."""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from smtplib import SMTP, SMTPSenderRefused, SMTPServerDisconnected
from threading import Condition
from typing import Any

from django.core.mail.backends import smtp as django_smtp

from .. import timing
from ..conf import declared_config, get_settings
from ..models import Message
from ..queue.delivery.settle import NotStarted
from ..queue.delivery.under_lease import has_other_messages
from ..utils.spares import Spares
from . import smtp
from .attempt import Attempt, offer
from .failures import Failure, Verdict, summary_of
from .outages import MAX_FAILURES, MAX_PAUSE_MS, Mail, Outage
from .refusals import REASONS, Refusals

CONNECT_TIMEOUT = 30.0
"""Seconds to wait for an SMTP connection if the project sets no timeout."""

QUIT_TIMEOUT = 1.0
IDLE_TIMEOUT = 5.0
"""Seconds after which an unused connection is closed. Exchange Online takes a mail every two."""

MAILS_PER_SESSION = 10
"""Exim accepts more, but holds them until its next queue run (smtp_accept_queue_per_connection)."""

ACCOUNT = ("host", "port", "username", "password", "use_tls", "use_ssl", "ssl_certfile")
"""The options of an SMTP backend that its connection depends on."""


@dataclass(slots=True)
class Session:
    """A real backend, with its connection."""

    backend: Any
    context: object
    """The session is reused only for a mail with the same context."""
    timeout: float | None = None
    mails: int = 0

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
        self.mails += (count := attempt.transactions or 1)
        if self.mails + count > MAILS_PER_SESSION:  # the next mail may need as many
            return False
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

    def __init__(self, *, keeps_connections: bool, is_remembered: bool = True) -> None:
        self._keeps_connections, self._is_remembered = keeps_connections, is_remembered
        self._changed = Condition()
        self._idle = Spares[Session]("mqlite-mail")
        self._in_use = 0
        self._is_opening = False
        self._full_until = self._capacity = 0
        self._outage, self._refusals = Outage(), Refusals()

    def send(self, mail: Mail, backend: Any) -> Attempt | NotStarted:
        """Offer the mail on an open connection, or else on one of `backend`."""
        new = Session(backend, _context_of(mail.message, backend))
        while True:
            session, attempt = self._acquire(mail, new), None
            if not isinstance(session, Session):
                return session
            try:
                attempt = offer(mail.email(), session.backend, timeout=session.timeout)
                if session is new or not _is_stale(attempt):
                    return self._record(mail, attempt)
            finally:
                self._release(session, attempt)

    def reconsider(self, mail: Mail, failure: Failure) -> Failure:
        """Turn a refusal into a reason to retry if the account may be at fault."""
        if failure.verdict != Verdict.REFUSED or not (failure.wording and self._is_remembered):
            return failure
        has_other_mail = has_other_messages(mail.message)  # their replies will decide
        with self._changed:
            reason = self._refusals.reason_to_keep(
                mail, failure.wording, has_other_mail=has_other_mail
            )
            if mail.message.delivery_count == 1 and self._refusals.needs_pause(failure.wording):
                self._outage.record(mail, failure, affects_all=False, count=MAX_FAILURES)
        if reason is None:
            return failure
        summary = f"{failure.summary}; {REASONS[reason]}"
        return failure._replace(verdict=Verdict.DEFERRED, summary=summary, kept=reason)

    def _acquire(self, mail: Mail, new: Session) -> Session | Attempt | NotStarted:
        """Return an idle session or the new one; without a session, return the mail's result."""
        while True:
            with self._changed:
                if postponement := self._outage.postponement(mail):
                    return postponement
                idle = self._idle.take(newest=True)  # so that surplus sessions expire
                if _is_smtp(new.backend) and not (idle or self._may_open(mail.message)):
                    self._changed.wait()
                    continue
                self._in_use += 1
                self._is_opening |= idle is None
            if idle is None:
                if result := self._open(mail, new):
                    return result
            elif idle.context == new.context:
                return idle
            else:
                self._release(idle, None)

    def _may_open(self, message: Message) -> bool:
        """Open connections one by one, so that a wrong password is tried only once."""
        queue = message.queue
        limit = (get_settings().queues.get(queue) or declared_config(queue, {}, "")).max_in_flight
        is_full = (
            0 < (self._capacity if timing.now_ms() < self._full_until else limit) <= self._in_use
        )
        return not self._in_use or not (self._is_opening or is_full)

    def _open(self, mail: Mail, session: Session) -> Session | Attempt | None:
        """Return None if the server refuses a further connection, but another one is working."""
        is_open = False
        try:
            session.backend.open()
            is_open = True
        except Exception as error:  # noqa: BLE001 - no error here is the fault of the mail
            session.close()
            failure = Failure(Verdict.UNAVAILABLE, error, summary_of(error))
            with self._changed:
                if _is_smtp(session.backend) and (others := self._in_use + len(self._idle) - 1):
                    self._capacity, self._full_until = others, timing.now_ms() + MAX_PAUSE_MS
                    return None
                self._outage.record(mail, failure, affects_all=True)
            return Attempt(failure=failure)
        finally:
            with self._changed:
                self._is_opening = False
                self._in_use -= not is_open
                self._changed.notify_all()
        return session

    def _release(self, session: Session, attempt: Attempt | None) -> None:
        is_kept = self._keeps_connections and attempt is not None and session.prepare_next(attempt)
        if not is_kept:
            session.close()
        with self._changed:
            self._in_use -= 1
            if is_kept:
                self._idle.put(session, seconds=IDLE_TIMEOUT)
            self._changed.notify_all()

    def _record(self, mail: Mail, attempt: Attempt) -> Attempt:
        with self._changed:
            if attempt.sent:
                self._refusals.note_success(mail)
                self._outage.end()
                self._outage = Outage()
            elif attempt.failure and attempt.failure.verdict >= Verdict.UNAVAILABLE:
                self._outage.record(mail, attempt.failure, affects_all=False)
        return attempt

    def close(self) -> None:
        """Close the connections that are not in use."""
        self._idle.close()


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
    if failure is None or failure.verdict != Verdict.UNAVAILABLE or attempt.transactions:
        return False
    is_closed = isinstance(failure.error, SMTPServerDisconnected) or failure.summary == "SMTP 421"
    return is_closed or isinstance(failure.error, SMTPSenderRefused)


class Servers:
    """The servers that this process sends mail to."""

    def __init__(self) -> None:
        self._known: dict[Hashable, Server] | None = None

    @contextmanager
    def remembered(self) -> Iterator[None]:
        """Keep connections and failures between mails. drain() does not, so tests share none."""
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
            return Server(keeps_connections=False, is_remembered=False)
        is_smtp = _is_smtp(backend)
        names = ACCOUNT if is_smtp else ("alias",)
        key = (type(backend), *(str(getattr(backend, name, None)) for name in names))
        return known.get(key) or known.setdefault(key, Server(keeps_connections=is_smtp))

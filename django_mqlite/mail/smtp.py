"""Record the replies of an SMTP server, which Django's backend discards."""

from collections.abc import Iterator
from contextlib import contextmanager
from smtplib import SMTP
from typing import Any

from .failures import Reply, is_recipient_limit

REPLY_TIMEOUT = 600.0
"""Seconds to wait for the reply to the data, whatever the project's timeout is.

A client that gives up while the server checks a mail sends it twice (RFC 5321, 4.5.3.2.6)."""


class SmtpReplies:
    """The replies to the recipients and to the data of one mail."""

    def __init__(self, smtp: SMTP, timeout: float | None) -> None:
        """`timeout` is the project's limit for each command, if it has one."""
        self._smtp, self._timeout = smtp, timeout or REPLY_TIMEOUT
        self.sent: dict[str, str] = {}
        """The reply to the data, for each recipient who gets the mail."""
        self.refused: dict[str, Reply] = {}
        self.over_limit: list[str] = []
        """The recipients that the server takes only in another transaction."""
        self.accepted: dict[str, Reply] = {}
        """The recipients of the open transaction."""
        self.transactions = 0
        """The number of times that data was sent. A backend may send to each recipient in turn."""
        self.awaits_confirmation = False
        self._limit: Reply | None = None
        self._is_in_data = False

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Intercept two methods of the connection, which its sendmail() calls."""
        vars(self._smtp).update(rcpt=self._rcpt, getreply=self._getreply)
        self._set_timeout(self._timeout)
        try:
            yield
        finally:
            del vars(self._smtp)["rcpt"], vars(self._smtp)["getreply"]

    def _rcpt(self, address: str, *args: Any, **options: Any) -> Reply:
        if reply := self.accepted.get(address) or self.refused.get(address):
            return reply  # some servers deliver a copy for each repetition
        if self._limit is None:
            reply = type(self._smtp).rcpt(self._smtp, address, *args, **options)
            is_accepted = reply[0] in (250, 251)
            if is_accepted or not (self.accepted and is_recipient_limit(*reply)):
                (self.accepted if is_accepted else self.refused)[address] = reply
                return reply
            self._limit = reply
        self.over_limit.append(address)
        return self._limit

    def _getreply(self) -> Reply:
        self.awaits_confirmation |= self._is_in_data
        code, text = type(self._smtp).getreply(self._smtp)
        if self._is_in_data:
            self._is_in_data, self.awaits_confirmation = False, not 200 <= code < 600
            self._set_timeout(self._timeout)
            if 200 <= code < 300:
                self.sent |= dict.fromkeys(self.accepted, text.decode(errors="replace"))
                self.accepted = {}
        elif code == 354:
            self._is_in_data = True
            self.transactions += 1
            self._set_timeout(max(self._timeout, REPLY_TIMEOUT))
        return code, text

    def _set_timeout(self, seconds: float) -> None:
        if self._smtp.sock is not None:
            self._smtp.sock.settimeout(seconds)

"""Show a mail in a list by its recipients, such as `ann@example.com +2`."""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from django.db import connections

from ...message.mail import MAIL, address_of
from ..store.find import find_store

if TYPE_CHECKING:
    from ...models import Message


def load_envelopes(using: str, messages: "Iterable[Message]") -> None:
    """Set the body of each mail among these messages to its envelope, with at most one query."""
    if mails := {message.pk: message for message in messages if message.content_type == MAIL}:
        envelopes = find_store(connections[using]).envelopes(list(mails))
        for id, message in mails.items():
            message.body = envelopes.get(id, b"")  # it may have been sent and deleted since


def format_recipients(
    recipients: Sequence[str], shortened: Callable[[str], str | None]
) -> str | None:
    """Return the first address and the number of further ones, or None without recipients."""
    if not recipients:
        return None
    first, more = shortened(address_of(recipients[0])), len(recipients) - 1
    return f"{first} +{more}" if more else first

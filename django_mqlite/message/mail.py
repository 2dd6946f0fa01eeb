"""The layout of a stored mail: a line of JSON with its envelope, and a line with its content.

A mail that is retained after it was sent has only the envelope, with the replies under "sent".
The core knows the layout, because it has to mask a mail even after the mail backend is removed.
"""

import json
from collections.abc import Iterable
from email.utils import parseaddr
from io import BytesIO
from typing import Any

MAIL = "application/vnd.django-mqlite.mail+jsonl"
"""The content type of a mail."""

MAIL_QUEUE = "mqlite-mail"

MAIL_SUBJECT = "mail"
"""The subject of every message with a mail. Subjects are logged, and visible to all staff."""

MAX_MAIL_BYTES = 50_000_000
"""The size limit of a stored mail. Base64 adds a third to the size of its attachments."""


def is_mail_queue(name: object) -> bool:
    """Return whether workers send the mail in this queue."""
    return isinstance(name, str) and (name == MAIL_QUEUE or name.startswith(f"{MAIL_QUEUE}-"))


def read_envelope(body: bytes) -> Any:
    """Return the envelope without parsing the content. Raises ValueError."""
    return json.loads(BytesIO(body).readline())


def masked_mail(body: bytes) -> dict[str, Any]:
    """Return the parts of a mail that may be shown. Even its subject can contain a login code."""
    content = {"content": "********"}
    try:
        envelope = read_envelope(body)
        shown = {name: envelope[name] for name in ("recipients", "from", "message_id")}
    except LookupError, RecursionError, TypeError, ValueError:
        return content
    return shown | ({"sent": envelope["sent"]} if "sent" in envelope else content)


def recipients_of(envelope: bytes | str | None) -> list[str]:
    """Return the recipients in the JSON of an envelope, or [] if it has no readable ones."""
    try:
        recipients = json.loads(envelope or "")["recipients"]
    except LookupError, RecursionError, TypeError, ValueError:
        return []
    return list(map(str, recipients)) if isinstance(recipients, list) else []


def address_of(recipient: str) -> str:
    """Return the address without the name."""
    _, bracket, address = recipient.rpartition("<")  # parseaddr() fails on a comma in the name
    parsed = parseaddr(bracket + address)[1]
    return parsed if "@" in parsed else recipient


def has_address(recipients: Iterable[str], address: str) -> bool:
    """Return whether one of the recipients has exactly this address, ignoring case."""
    address = address_of(address).lower()
    lowered = map(str.lower, recipients)
    return any(address in text and address == address_of(text) for text in lowered)

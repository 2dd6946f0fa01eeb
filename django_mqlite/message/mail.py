"""The layout of a stored mail: a line of JSON with its envelope, and a line with its content.

A mail that is retained after it was sent has only the envelope, with the replies under "sent".
The core knows the layout, because it has to mask a mail even after the mail backend is removed.
"""

import email
import json
from base64 import b64decode
from collections.abc import Iterable, Iterator
from email.utils import parseaddr
from io import BytesIO
from typing import TYPE_CHECKING, Any
lazy from email import policy

from ..utils.validation import codec_name
lazy from ..utils.words import parsed, texts_in

if TYPE_CHECKING:
    from ..models import Message

MAIL = "application/vnd.django-mqlite.mail+jsonl"
"""The content type of a mail."""

MAIL_QUEUE = "mqlite-mail"

MAIL_SUBJECT = "mail"
"""The subject of every message with a mail. Subjects are logged, and visible to all staff."""

LABEL_PROPERTY = "mqlite.label"
"""The property with the label of a mail. Its `correlation_id` is the Message-ID."""

MAX_MAIL_BYTES = 50_000_000
"""The size limit of a stored mail. Base64 adds a third to the size of its attachments."""


def is_mail_queue(name: object) -> bool:
    """Return whether workers send the mail in this queue."""
    return isinstance(name, str) and (name == MAIL_QUEUE or name.startswith(f"{MAIL_QUEUE}-"))


def require_mail_queue(queue: str, mail: str) -> None:
    """Raise ValueError if workers would not send this mail from the queue."""
    if not is_mail_queue(queue):
        raise ValueError(
            f"Queue {queue!r} cannot run {mail}: mail is sent only from the queues {MAIL_QUEUE} "
            f"and {MAIL_QUEUE}-*."
        )


def label_of(message: Message) -> str:
    """Return the label of a mail, or "" if it has none or the message is not a mail."""
    properties = message.properties if message.content_type == MAIL else None
    return str(properties.get(LABEL_PROPERTY, "")) if isinstance(properties, dict) else ""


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


def texts_of_mail(body: bytes) -> Iterator[str]:
    """Yield every text of a mail: its addresses, headers, content and attachments."""
    envelope, _, content = map(parsed, body.partition(b"\n"))
    if not isinstance(envelope, dict) or not isinstance(content := content or {}, dict):
        yield str(body, errors="replace")  # it is damaged
        return
    yield from texts_in([envelope.get(name) for name in ("from", "recipients")])
    values = [*content.get("attributes", {}).values(), ["MIME", content.get("mime")]]
    while values:
        match values.pop():  # see mail/values.py
            case ["bytes", str(data)]:
                yield str(b64decode(data), errors="replace")
            case [str(kind), ["bytes", str(data)]] if kind.startswith("MIME"):
                yield from _texts_of_mime(b64decode(data))
            case ["list" | "tuple" | "dict", list(items)]:
                values += items
            case [_, value]:
                values.append(value)
            case value:
                yield from texts_in(value)


def _texts_of_mime(data: bytes) -> Iterator[str]:
    for part in email.message_from_bytes(data, policy=policy.default).walk():
        yield from map(str, part.values())
        if isinstance(payload := part.get_payload(decode=True), bytes):
            yield payload.decode(codec_name(part.get_content_charset("")) or "utf-8", "replace")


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

"""The layout of a stored mail: a line of JSON with its envelope, and a line with its content.

The core knows it, because it has to mask a mail even after the mail backend is removed.
"""

import json
from io import BytesIO
from typing import Any

MAIL = "application/vnd.django-mqlite.mail+jsonl"
"""The content type of a mail."""

MAIL_QUEUE = "mqlite-mail"

MAX_MAIL_BYTES = 50_000_000
"""The size limit of a stored mail. Base64 adds a third to the size of its attachments."""


def is_mail_queue(name: str) -> bool:
    """Return whether workers send the mail in this queue."""
    return name == MAIL_QUEUE or name.startswith(f"{MAIL_QUEUE}-")


def read_envelope(body: bytes) -> Any:
    """Return the envelope without parsing the content. Raises ValueError."""
    return json.loads(BytesIO(body).readline())


def masked_mail(body: bytes) -> dict[str, Any]:
    """Return the parts of a mail that may be shown. Even its subject can contain a login code."""
    try:
        envelope = read_envelope(body)
        shown = {name: envelope[name] for name in ("recipients", "from", "message_id")}
    except (LookupError, RecursionError, TypeError, ValueError):
        shown = {}
    return {**shown, "content": "********"}

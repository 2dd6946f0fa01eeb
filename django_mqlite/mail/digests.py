"""The digest that identical mails share, although each has its own Message-ID and Date."""

import json
import re
from base64 import b64decode
from email import message_from_bytes
from email.message import Message
from hashlib import sha256

STORED_MIME = re.compile(rb'(?:\["MIME(?:Part|Base)",|"mime":) \["bytes", "([^"]*)"\]')
"""An attached part, or the rendering of a subclass. A text cannot match: its quotes are escaped."""

GENERATED_ID = re.compile(r"\s*<\d+\.\d+\.\d+@[^>]+>")


def digest_of(body: bytes) -> str:
    """Return the digest of a stored mail. The headers that the caller has set are attributes."""
    envelope, _, content = body.partition(b"\n")
    fields = json.loads(envelope) | {"message_id": None, "date": None}
    digest = sha256(json.dumps(fields).encode())
    digest.update(STORED_MIME.sub(_digest_of_mime, content))
    return digest.hexdigest()


def _digest_of_mime(stored: re.Match[bytes]) -> bytes:
    digest = sha256()
    for part in message_from_bytes(b64decode(stored[1])).walk():
        digest.update(ascii(_contents_of(part)).encode())
    return digest.hexdigest().encode()


def _contents_of(part: Message) -> list[object]:
    """Return the headers and the text of a part, without those that each rendering generates."""
    del part["Date"]
    if GENERATED_ID.fullmatch(str(part["Message-ID"])):
        del part["Message-ID"]
    if not part.is_multipart():
        return [*part.raw_items(), part.get_payload(decode=True)]
    part.del_param("boundary")
    return [*part.raw_items(), part.preamble, len(part.get_payload()), part.epilogue]

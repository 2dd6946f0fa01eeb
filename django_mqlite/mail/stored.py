"""Turn an EmailMessage into the body of a message, and back.

A mail is stored as its attributes, because the backends of HTTP APIs read those instead of MIME.
"""

import json
from collections.abc import Mapping, Sequence
from email import message_from_bytes
from email.message import Message
from email.policy import SMTP
from itertools import islice
from typing import Any

from django.core import mail
from django.core.mail import EmailMessage, EmailMultiAlternatives

from ..message.mail import MAX_MAIL_BYTES, read_envelope
from ..utils.expansion import check_size
from .mailers import ROUTING
from .values import MAX_DEPTH, decode, encode, flatten, has_credential, parts_of

VERSION, REMAINDER_VERSION = 1, 2
"""The versions of the stored envelope: of a whole mail, and of one for its remaining recipients."""

ATTRIBUTES = (
    "subject", "body", "from_email", "to", "cc", "bcc", "reply_to", "extra_headers", "attachments",
    "alternatives", "encoding", "content_subtype", "envelope_sender", "esp_extra", "merge_data",
    "merge_global_data", "merge_headers", "merge_metadata", "metadata", "send_at", "tags",
    "template_id", "track_clicks", "track_opens",
)  # fmt: skip
"""The attributes that Django and django-anymail read. A subclass may define them as properties."""

NOT_STORED = ("connection", "anymail_status", *ROUTING)

DJANGO_CLASSES = (EmailMessage, EmailMultiAlternatives)

RENDERING_METHODS = frozenset(
    name
    for name in dir(EmailMultiAlternatives)
    if name == "message" or (name.startswith("_") and not name.startswith("__"))
)
"""message() and its private helpers."""

MISSING = sentinel("MISSING")

MULTIPARTS = {"mixed_subtype": "multipart/mixed", "alternative_subtype": "multipart/alternative"}
"""The attributes with which a mail stored under Django 5.2 changes these types, to `related` for
an inline image. Django now refuses to render a mail that has one."""

OWN_HEADERS = ("bcc", "content-transfer-encoding", "content-type", "mime-version", "subject")
"""Such a mail may also have these in `extra_headers`. Django now refuses a Bcc, or a duplicate."""


def body_of(email: EmailMessage, mailer: str | None) -> bytes:
    """Return the stored form of a mail. Raises TypeError, ValueError, and errors of message()."""
    # Render it as Django's SMTP backend does, so that a bad header raises in the caller.
    mime: Any = email.message(policy=SMTP)
    content = {"attributes": _attributes(email)}
    if _has_own_rendering(email):
        content["mime"] = encode(mime.as_bytes())
    envelope = {
        "version": VERSION,
        "mailer": mailer,
        "message_id": str(mime.get("Message-ID", "")),
        "date": str(mime.get("Date", "")),
        "from": _address(email.from_email),
        "recipients": [*map(_address, email.recipients())],
        "overrides_recipients": email.recipients() != EmailMessage.recipients(email),
    }
    body = f"{json.dumps(envelope)}\n{json.dumps(content)}".encode()
    if len(body) > MAX_MAIL_BYTES:
        raise ValueError(
            f"The encoded mail has {len(body):,} bytes; at most {MAX_MAIL_BYTES:,} can be queued. "
            "Send a link instead of a large attachment."
        )
    return body


def remainder_of(body: bytes, changes: Mapping[str, Any]) -> bytes:
    """Return the same mail, with the same headers, for only the `recipients` of the changes."""
    marks = {"version": REMAINDER_VERSION, "overrides_recipients": True, "is_remainder": True}
    envelope = read_envelope(body) | marks | changes
    return json.dumps(envelope).encode() + memoryview(body)[body.index(b"\n") :]


def record_of(envelope: Mapping[str, Any], sent: Mapping[str, str]) -> bytes:
    """Return what remains of a sent mail: its envelope, with the server's id by recipient."""
    kept = {name: envelope[name] for name in ("version", "mailer", "message_id", "date", "from")}
    return json.dumps(kept | {"recipients": list(sent), "sent": sent}).encode()


def credentials_of(email: EmailMessage) -> list[str]:
    """Return the attributes that are not stored, because they hold a credential."""
    depths = {name: MAX_DEPTH for name in _own_attributes(email) if name not in ATTRIBUTES}
    depths["esp_extra"] = 1  # its deeper levels are content, such as the variables of a template
    return [name for name in depths if has_credential(name, getattr(email, name, 0), depths[name])]


def _own_attributes(email: EmailMessage) -> list[str]:
    return [name for name in vars(email) if not name.startswith("_") and name not in NOT_STORED]


def _address(address: object) -> str:
    """Check an address here, because message() does not read Bcc."""
    if "\n" in (text := str(address)) or "\r" in text:
        raise ValueError(f"Invalid address {text!r}: it must not contain a line break.")
    return text


def _has_own_rendering(email: EmailMessage) -> bool:
    owners = [email, *(kind for kind in type(email).__mro__ if kind not in DJANGO_CLASSES)]
    return any(RENDERING_METHODS.intersection(vars(owner)) for owner in owners)


def _attributes(email: EmailMessage) -> dict[str, Any]:
    """Encode the known attributes, and the public ones that other backends may read."""
    attributes, credentials = {}, credentials_of(email)
    for name in dict.fromkeys((*ATTRIBUTES, *_own_attributes(email))):
        default = getattr(EmailMultiAlternatives, name, MISSING)
        value = getattr(email, name, default)
        # Anymail marks an attribute as unset with a class, which is callable.
        if value is default or callable(value) or name in credentials:
            continue
        check_size(value, f"The mail's attribute {name!r}", MAX_MAIL_BYTES, parts_of)
        try:
            attributes[name] = encode(value)
        except (TypeError, RecursionError) as error:
            # A subclass often keeps a request or a template for its own use.
            if name in ATTRIBUTES or type(email) in DJANGO_CLASSES:
                raise TypeError(
                    f"The mail cannot be queued because of its attribute {name!r}: {error}. Use "
                    "strings, numbers, bytes, dates, lists and dicts."
                ) from None
    return attributes


class RenderedMessage(Message):
    """The MIME that a subclass has rendered. Rendering it again could break a signature."""

    source = b""
    source_headers: object = None

    def as_bytes(self, *_: Any, **__: Any) -> bytes:
        """Return the original bytes, unless the real backend has changed a header."""
        return self.source if self.items() == self.source_headers else flatten(self, "\r\n")


class StoredEmail(EmailMultiAlternatives):
    """A mail as the real backend receives it; with `only`, for some of its recipients."""

    def __init__(self, body: bytes, only: Sequence[str] | None = None) -> None:
        super().__init__()
        self._envelope, content = map(json.loads, body.splitlines())
        if self._envelope["version"] not in (VERSION, REMAINDER_VERSION):
            raise ValueError("The mail was stored by a newer release of django-mqlite.")
        self._mime = decode(content.get("mime"))
        vars(self).update({name: decode(value) for name, value in content["attributes"].items()})
        self._subtypes = {
            kind: vars(self).pop(name) for name, kind in MULTIPARTS.items() if name in vars(self)
        }
        self.alternatives = [mail.EmailAlternative(*item) for item in self.alternatives]
        self.attachments = [
            item if isinstance(item, Message) else mail.EmailAttachment._make((*item, None)[:3])
            for item in self.attachments
        ]
        self._fixed = self._envelope["recipients"] if self._envelope["overrides_recipients"] else []
        self._shown: dict[str, Any] = {}
        if only is not None:
            self._restrict(only)

    def _restrict(self, only: Sequence[str]) -> None:
        """Remove the other recipients from the attributes, which the backends of HTTP APIs read."""
        self._shown, kept = {"to": self.to, "cc": self.cc}, set(only)
        for name in ("to", "cc", "bcc"):
            setattr(self, name, [address for address in getattr(self, name) if address in kept])
        self._fixed = [] if kept.issubset(super().recipients()) else list(only)

    def recipients(self) -> list[str]:
        # Prefer the attributes, because a backend for staging may have redirected the mail.
        return list(self._fixed) or super().recipients()

    def message(self, **options: Any) -> Any:
        """Return the MIME message, with the same Message-ID and Date on each attempt.

        They are not in `extra_headers`, because some HTTP APIs refuse such headers.
        """
        if self._mime is not None:
            rendered = message_from_bytes(self._mime, RenderedMessage)
            rendered.source, rendered.source_headers = self._mime, rendered.items()
            return rendered
        offered = {name: getattr(self, name) for name in (*self._shown, "extra_headers")}
        headers = self.extra_headers.items()
        others = {name: value for name, value in headers if name.lower() not in OWN_HEADERS}
        vars(self).update(self._shown, extra_headers=others)
        try:
            mime: Any = super().message(**options)
        finally:
            vars(self).update(offered)
        for name, value in headers:
            if name not in others and name not in mime and name.lower() != "bcc":
                mime[name] = value
        for part in (mime, *islice(mime.iter_parts(), 1)):  # the others are attachments
            if subtype := self._subtypes.get(part.get_content_type()):
                part.replace_header("Content-Type", f"multipart/{subtype}")
        mime.replace_header("Message-ID", self._envelope["message_id"])
        mime.replace_header("Date", self._envelope["date"])
        return mime

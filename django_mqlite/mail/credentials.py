"""Recognize the attributes of a mail that hold credentials, which are never stored."""

import re
from collections.abc import Mapping

CREDENTIAL = re.compile(
    r"(password|passwd|passphrase|pwd|(\b|_)(pass|auth)|secret|credential"
    r"|(access|api|private|secret)[-_]?key|(access|api|auth|bearer|refresh|server)[-_]?token)[s\d]?$",
    re.IGNORECASE,
)

MAX_DEPTH = 5


def has_credential(name: object, value: object, depth: int) -> bool:
    """Return whether the name, or a key up to `depth` levels below, is that of a credential."""
    if not (isinstance(value, str | bytes | tuple | list | Mapping) and value):
        return False
    if CREDENTIAL.search(str(name)):
        return True
    if not depth or isinstance(value, str | bytes):
        return False
    items = value.items() if isinstance(value, Mapping) else enumerate(value)
    return any(has_credential(key, item, depth - 1) for key, item in items)

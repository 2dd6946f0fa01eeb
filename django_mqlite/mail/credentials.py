"""Recognize the attributes of a mail that hold credentials, which are never stored."""

import re
from collections.abc import Mapping

CREDENTIAL = re.compile(
    r"(password|passwd|passphrase|pwd|(\b|_)(pass|auth)|secret|credential"
    r"|(access|api|private|secret)[-_]?key|(access|api|auth|bearer|refresh|server)[-_]?token)s?$",
    re.IGNORECASE,
)


def has_credential(name: str, value: object) -> bool:
    """Return whether the name of an attribute, or one of its keys, is that of a credential."""
    items = [(name, value), *(value.items() if isinstance(value, Mapping) else ())]
    return any(
        CREDENTIAL.search(str(key))
        and isinstance(item, str | bytes | tuple | list | Mapping)
        and len(item) > 0
        for key, item in items
    )

"""Recognize the attributes of a mail that hold credentials, which are never stored."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

CREDENTIAL = re.compile(
    r"(password|passwd|passphrase|pwd|(\b|_)(pass|auth)|secret|credential"
    r"|(access|api|private|secret)[-_]?key|(access|api|auth|bearer|refresh|server)[-_]?token)[s\d]?$",
    re.IGNORECASE,
)

MAX_DEPTH = 5
SEARCHED = (str, bytes, tuple, list, Mapping)


def has_credential(name: object, value: object, depth: int) -> bool:
    """Return whether the name, or a key up to `depth` levels below, is that of a credential."""
    level: list[tuple[object, Any]] = [(name, value)]
    for _ in range(depth + 1):
        level = [(key, item) for key, item in level if isinstance(item, SEARCHED) and item]
        if any(CREDENTIAL.search(str(key)) for key, _ in level):
            return True
        distinct = {id(item): item for _, item in level if not isinstance(item, str | bytes)}
        level = [pair for item in distinct.values() for pair in _items(item)]
    return False


def _items(container: Any) -> Iterable[tuple[object, Any]]:
    return container.items() if isinstance(container, Mapping) else enumerate(container)

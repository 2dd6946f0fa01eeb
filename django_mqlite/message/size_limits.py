"""The size limits of a message's body and of its properties."""

from ..exceptions import MessageTooLarge
from ..utils.expansion import ValueTooLarge

DEFAULT_MAX_BODY_BYTES = 1024 * 1024
"""The default of MQLITE['MAX_BODY_BYTES']."""

MAX_PROPERTIES = 65_536
"""The size of all properties as JSON. Filters read them; large data belongs in the body."""


def check_body_size(body: bytes, limit: int) -> None:
    """Raise MessageTooLarge if the encoded body has more than `limit` bytes."""
    if len(body) > limit:
        raise MessageTooLarge(len(body), limit)


def body_too_large(error: ValueTooLarge) -> MessageTooLarge:
    """Return the error for a body that was refused before it was encoded."""
    return MessageTooLarge(error.size, error.limit, is_exact=False)


def check_properties_size(encoded: str) -> None:
    """Raise ValueError if the JSON text of the properties is too large."""
    if (size := len(encoded.encode())) > MAX_PROPERTIES:
        raise ValueError(
            f"properties take {size:,} bytes as JSON; at most {MAX_PROPERTIES:,} are allowed. Put "
            "larger values into the message's data."
        )

"""Recognize a Celery call or result in a format other than JSON, without decoding it.

Such an *opaque value* is the member OPAQUE of a JSON object. It has a `content_type`, a
`content_encoding` and its `data` in Base64. Decoding it can run code; see `celery/serializers`.
"""

from typing import Any

OPAQUE = "opaque"


def is_opaque(document: Any) -> bool:
    """Return whether the parsed body or result of a Celery task has an opaque value."""
    return isinstance(document, dict) and OPAQUE in document

"""The label that a mail inherits from the call that sends it."""

from ..logs import current_message
from ..message import CELERY
from ..message.mail import MAIL
from ..models import Message
from ..tenants.schemas import SCHEMA


def inherited_label() -> str:
    """Return the correlation id of the current call, or the one that all calls of its list share.

    Returns "" if there is none. This also applies after the attempt, in an on_commit() callback.
    """
    current = current_message.get()
    message = current.reference() if current and current.reference else None
    if message is None or message.content_type == MAIL:  # its correlation id is its Message-ID
        return ""
    ids = set(map(_correlation_id, message.delivery.members or [message]))
    return ids.pop() if len(ids) == 1 else ""


def _correlation_id(call: Message) -> str:
    """Return the id as its caller has chosen it: that of a tenant's Celery task has a suffix."""
    id, properties = call.correlation_id or "", call.properties
    if call.content_type == CELERY and isinstance(properties, dict) and SCHEMA in properties:
        id = id.removesuffix(f"@{properties[SCHEMA]}")
    return id.strip()

"""The search for an address, which also finds mail by its recipients."""

from django.contrib.admin.views.main import SEARCH_VAR
from django.http import HttpRequest

from ...message.mail import MAIL, MAIL_SUBJECT, has_address
from ...models import Message
from .content import content_of


def searched_address(request: HttpRequest) -> str | None:
    """Return the request's search if it may be an address, and if any mail is stored."""
    if not hasattr(request, "mqlite_address"):
        text = request.GET.get(SEARCH_VAR, "").strip()
        mail = Message.objects.filter(subject=MAIL_SUBJECT, content_type=MAIL)
        vars(request)["mqlite_address"] = text if "@" in text and mail.exists() else None
    address: str | None = vars(request)["mqlite_address"]
    return address


def is_visible_match(message: Message, address: str) -> bool:
    """Return False for a mail that was found by a recipient whom the user may not see."""
    return (
        message.content_type != MAIL
        or address in (message.message_id, message.correlation_id)
        or has_address(content_of(message).recipients(), address)
    )

"""The hooks through which the core sends mail, and the system check of the real backend."""

from typing import Any

from django.core.checks import CheckMessage, Error, register
from django.core.exceptions import ImproperlyConfigured

from ..checks import settings_are_valid
from ..extensions import Extension
from ..extensions.mail import MAIL_BACKEND, mailers
from ..handlers import Handler
from ..message.mail import MAIL, MAIL_QUEUE
from ..models import Message
from .backend import SMTP_BACKEND, configured_options, real_backend_class
from .sending import send_stored_mail


class MailExtension(Extension):
    label = "mqlite_mail"
    content_type = MAIL
    queue_setting = "the email settings"

    def queues(self) -> list[str]:
        return [MAIL_QUEUE]

    def handler_of(self, message: Message) -> Handler:
        return Handler(queue=message.queue, function=send_stored_mail)


@register("mqlite")
def check_real_backends(**_: Any) -> list[CheckMessage]:
    """Check the classes only, because a web process may lack the credentials of the workers."""
    entries = mailers() or {"default": {"BACKEND": MAIL_BACKEND}}
    errors: list[CheckMessage] = []
    for alias, entry in entries.items() if settings_are_valid() else ():
        try:
            if entry.get("BACKEND") == MAIL_BACKEND:
                _check_options(configured_options(alias))
        except ImproperlyConfigured as error:
            option = f"MAILERS[{alias!r}]['OPTIONS']['backend']"
            setting = option if mailers() else "MQLITE['MAIL_BACKEND']"
            hint = f"Set {setting} to a backend that sends mail, such as {SMTP_BACKEND!r}."
            errors.append(Error(str(error), hint=hint, id="mqlite.E025"))
    return errors


def _check_options(options: dict[str, Any]) -> None:
    real_backend_class(options["backend"])
    if mailers() and options["backend"] == SMTP_BACKEND and "host" not in options:
        raise ImproperlyConfigured("The real mail backend is SMTP, but its OPTIONS have no 'host'.")

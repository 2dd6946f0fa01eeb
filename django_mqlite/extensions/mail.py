"""The facts about mail that alerts and checks need without importing the mail backend."""

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from django.conf import settings
from django.utils.module_loading import import_string

from . import register_extension

MAIL_BACKEND = "django_mqlite.mail.EmailBackend"

is_sending_alert = ContextVar("mqlite_is_sending_alert", default=False)
"""True while an alert is being mailed. The mail backend then bypasses the queue."""


def mailers() -> Mapping[str, Any]:
    """Return the MAILERS setting, which has no default."""
    return getattr(settings, "MAILERS", {})


def uses_mail() -> bool:
    """Return whether the settings name the mail backend, or a real backend for it."""
    own = getattr(settings, "MQLITE", None)  # not validated yet: that is left to the checks
    if isinstance(own, Mapping) and own.get("MAIL_BACKEND"):
        return True
    if mailers():
        return any(mailer.get("BACKEND") == MAIL_BACKEND for mailer in mailers().values())
    # Django warns about reading the setting, even if it has its default value.
    is_set: bool = settings.is_overridden("EMAIL_BACKEND")  # type: ignore[misc]
    return is_set and settings.EMAIL_BACKEND == MAIL_BACKEND


def is_post_office(backend: object) -> bool:
    """Return whether the email backend is django-post-office's, which stores each mail itself."""
    return any(kind.__module__ == "post_office.backends" for kind in type(backend).__mro__)


def has_sent_nothing(backend: object, count: int | None) -> bool:
    """Return whether this result of an email backend's send_messages() means a failure.

    django-post-office also returns 0 for a mail that it has stored for later. With the priority
    "now", it sends at once and hides any error.
    """
    if count == 0 and is_post_office(backend):
        return bool(getattr(settings, "POST_OFFICE", {}).get("DEFAULT_PRIORITY") == "now")
    return count == 0


def register_mail() -> None:
    """Register the extension if the project uses it, before a test runner changes the settings."""
    if uses_mail():
        register_extension(import_string("django_mqlite.mail.extension.MailExtension")())

"""Detect the mail backend in the settings, so that other projects never import it."""

from collections.abc import Mapping
from typing import Any

import django
from django.conf import settings
from django.utils.module_loading import import_string

from . import register_extension

MAIL_BACKEND = "django_mqlite.mail.EmailBackend"


def mailers() -> Mapping[str, Any]:
    """Return the MAILERS setting, which Django reads from 6.1 on."""
    return getattr(settings, "MAILERS", {}) if django.VERSION >= (6, 1) else {}


def uses_mail() -> bool:
    """Return whether the settings name the mail backend, or a real backend for it."""
    own = getattr(settings, "MQLITE", None)  # not validated yet: that is left to the checks
    if isinstance(own, Mapping) and own.get("MAIL_BACKEND"):
        return True
    if mailers():
        return any(mailer.get("BACKEND") == MAIL_BACKEND for mailer in mailers().values())
    # Django 6.1 warns about reading the setting, even if it has its default value.
    is_set: bool = settings.is_overridden("EMAIL_BACKEND")  # type: ignore[misc]
    return is_set and settings.EMAIL_BACKEND == MAIL_BACKEND


def register_mail() -> None:
    """Register the extension if the project uses it, before a test runner changes the settings."""
    if uses_mail():
        register_extension(import_string("django_mqlite.mail.extension.MailExtension")())

"""The system check of MQLITE['MIDDLEWARE']."""

from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured

from ..conf import get_settings
from ..handlers.middleware import load_middleware
from . import settings_are_valid

HINT = (
    "List the dotted paths of classes that have on_enqueue(message), around_delivery(message) or "
    "both. Middleware for HTTP requests belongs in Django's own MIDDLEWARE setting."
)

LOCALE = "django_mqlite.middleware.LocaleMiddleware"


def check_middleware(**_: Any) -> list[CheckMessage]:
    """Check that each middleware can be loaded, and is in the right setting."""
    errors: list[CheckMessage] = []
    for path in get_settings().middleware if settings_are_valid() else ():
        try:
            load_middleware(path)
        except ImproperlyConfigured as error:
            errors.append(Error(str(error), hint=HINT, id="mqlite.E020"))
    if LOCALE in (settings.MIDDLEWARE or ()):
        errors.append(
            Error(
                f"{LOCALE!r} is in MIDDLEWARE, but it wraps queued work, not requests.",
                hint="Move it to MQLITE['MIDDLEWARE'].",
                id="mqlite.E020",
            )
        )
    return errors

"""Import the URLconf in the public schema."""

from contextlib import suppress
from importlib import import_module
from typing import Any

from django.conf import settings
from django.core.signals import request_started

from .schemas import as_tenant


def import_urlconf(**_: Any) -> None:
    """Import the views before the first request selects its tenant. Receives request_started.

    A class-level query set that is built inside a tenant would show only that to the public schema.
    """
    with as_tenant(None), suppress(Exception):  # the request imports it again, and reports errors
        import_module(settings.ROOT_URLCONF)
    request_started.disconnect(import_urlconf)

"""The words for people: "failed task" and "retry", or "dead letter" and "redrive".

The code and the settings decide, so the words do not change with the contents of the database.
"""

import os
from functools import cache

from django.apps import apps
from django.conf import settings
from django.urls import URLPattern, URLResolver, get_resolver
from django.utils.functional import lazy

from ..conf import get_settings
from ..extensions import extensions
from ..extensions.base import TaskKind
from . import get_handlers
from .discovery import broken_modules, handlers_can_be_read, is_excluded


def worded[T](for_tasks: T, for_messages: T) -> T:
    """Return the text that suits the project."""
    return for_messages if has_plain_messages() else for_tasks


def _worded_text(for_tasks: object, for_messages: object) -> str:
    return str(worded(for_tasks, for_messages))


worded_lazy = lazy(_worded_text, str)


def has_plain_messages() -> bool:
    """Return whether the project has a handler or a broker, or has no tasks.

    Topics exist only in the database, but a handler or the broker reads their subscriptions.
    This loads the URLconf, so it must not be called while modules are being imported.
    """
    has_tasks = any(isinstance(extension, TaskKind) for extension in extensions.values())
    if not (has_tasks and apps.ready and handlers_can_be_read()):
        return True
    urlconf = getattr(settings, "ROOT_URLCONF", None)
    is_usable = urlconf and urlconf not in broken_modules() and not is_excluded(str(urlconf))
    has_view = bool(is_usable) and routes_to(get_resolver(), "django_mqlite.http.views.")
    return bool(get_handlers()) or has_view or has_tokens()


def has_tokens() -> bool:
    """Return whether the project has root tokens for the broker."""
    return bool(get_settings().tokens or os.environ.get("MQLITE_TOKENS"))


@cache
def routes_to(route: URLResolver | URLPattern, modules: str | tuple[str, ...]) -> bool:
    """Return whether a view whose path starts with `modules` is at or below this route."""
    if isinstance(route, URLResolver):
        return any(routes_to(pattern, modules) for pattern in route.url_patterns)
    return route.lookup_str.startswith(modules)

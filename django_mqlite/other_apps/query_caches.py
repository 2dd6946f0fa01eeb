"""Keep the queue's rows out of the caches of django-cachalot and django-cacheops.

Neither sees all writes of the queue's SQL and triggers, so they would keep returning old rows.
"""

from typing import Any

from django.apps import apps
from django.conf import settings

from ..sqlite3.project import ENGINE


def own_labels() -> list[str]:
    """Return the labels of the package's installed apps, including those that are not ready yet."""
    configs = apps.get_app_configs()
    return [app.label for app in configs if app.name.partition(".")[0] == "django_mqlite"]


def adapt_cachalot(module: Any) -> None:
    """Exclude the package's apps, and cache the project's queries on the engine too."""
    excluded = getattr(settings, "CACHALOT_UNCACHABLE_APPS", ())
    settings.CACHALOT_UNCACHABLE_APPS = (*excluded, *own_labels())
    if not cachalot_uses_local_memory():  # a worker could not invalidate that cache
        module.SUPPORTED_DATABASE_ENGINES.add(ENGINE)
    module.cachalot_settings.load()


def cachalot_uses_local_memory() -> bool:
    """Return whether each process has its own cache of queries."""
    cache = settings.CACHES.get(getattr(settings, "CACHALOT_CACHE", "default"), {})
    return cache.get("BACKEND") == "django.core.cache.backends.locmem.LocMemCache"


def adapt_cacheops(module: Any) -> None:
    """Exclude the package's apps from the profile "*.*"."""
    for label in own_labels():
        module.prepare_profiles().setdefault(f"{label}.*", None)

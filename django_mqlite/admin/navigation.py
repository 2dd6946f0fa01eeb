"""The app's entries in the sidebar and on the index of an admin site."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from django.contrib.admin import AdminSite
from django.utils.translation import gettext

from ..models import AccessKey, DeadLetter, Message, Queue, Schedule, Subscription, Task

ORDER = (Queue, Task, Message, DeadLetter, Schedule, Subscription, AccessKey)


@dataclass(frozen=True, slots=True)
class OrderedAppList:
    """A site's get_app_list() with the overview first, and the other pages in ORDER."""

    original: Callable[..., list[Any]]

    def __call__(self, *args: Any, **options: Any) -> list[Any]:
        apps = self.original(*args, **options)
        for app in apps:
            if app.get("app_label") == Queue._meta.app_label:
                _arrange(app["models"])
        return apps


def _arrange(entries: list[dict[str, Any]]) -> None:
    """Order the entries and name the overview, unless the project has its own order."""
    if entries != sorted(entries, key=lambda entry: entry["name"]):
        return
    ranks: dict[object, int] = {model: rank for rank, model in enumerate(ORDER)}
    entries.sort(key=lambda entry: ranks.get(entry.get("model"), len(ORDER)))
    for entry in entries:
        if entry.get("model") is Queue:
            entry.update(name=gettext("Overview"), view_only=True)


def order_entries(site: AdminSite) -> None:
    """Wrap the site's get_app_list() once. Django lets only a site choose the order of entries."""
    if not isinstance(site.get_app_list, OrderedAppList):
        original = vars(site).get("get_app_list") or partial(_app_list_of_class, site)
        site.get_app_list = OrderedAppList(original)  # type: ignore[method-assign]


def _app_list_of_class(site: AdminSite, *args: Any, **options: Any) -> list[Any]:
    """Look the method up for each call, because a project may replace it in its URLconf."""
    return site.__class__.get_app_list(site, *args, **options)

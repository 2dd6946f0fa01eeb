"""Stand-ins for the admins, which become the real ones when a page or the project uses them.

Every process registers the admins, checks them and builds their URLs. A stand-in does these three
things without importing the pages.
"""

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from django.contrib.admin import AdminSite
from django.db.models import Model
from django.forms.widgets import MediaDefiningClass
from django.urls import URLPattern

from .permissions import RestrictedAdmin

PAGES = "django_mqlite.admin.pages"

READ_AT_STARTUP = {"__class__", "admin_site", "check", "model", "opts", "urls"}

VIEWS = {
    "act", "add_view", "body", "change_view", "changelist_view", "delete_view", "edit", "enqueue",
    "extension_view", "history_view", "key_limits_view", "overview_tables", "pause_view",
    "resume_view", "run_view",
}  # fmt: skip

_stand_ins: list[RestrictedAdmin] = []


def register_lazily(
    site: AdminSite, model: type[Model], name: str, *routes: Callable[[Any], list[URLPattern]]
) -> None:
    """Register a stand-in for the admin of this name. `routes` return the URLs of that admin."""
    urls = property(lambda self: [url for route in routes for url in route(self)])
    # Without `media`, Django's metaclass would assign it, and that would import the pages.
    cls: Any = StandInClass(name, (StandIn,), {"__module__": __name__, "urls": urls, "media": None})
    site.register(model, cls)


def replace_stand_ins(*classes: type) -> None:
    """Turn each stand-in into an instance of its real class, so that isinstance() recognizes it."""
    by_name = {cls.__name__: cls for cls in classes}
    while _stand_ins:
        stand_in = _stand_ins.pop()
        object.__setattr__(stand_in, "__class__", by_name[type(stand_in).__name__])


def _has_any_page() -> bool:
    """Return whether an admin class has been imported, perhaps directly from its module."""
    return "django_mqlite.admin.base" in sys.modules


def _real(cls: type) -> Any:
    return getattr(import_module(PAGES), cls.__name__) if isinstance(cls, StandInClass) else cls


class StandIn(RestrictedAdmin):
    """An admin that imports the pages when it is changed, or used after startup."""

    def __init_subclass__(cls) -> None:
        """Skip Django's inspection of subclasses, which would import the pages."""

    def __getattribute__(self, name: str) -> Any:
        if _has_any_page() or not (name in READ_AT_STARTUP or name in VIEWS):
            _real(type(self))  # the import calls replace_stand_ins()
        elif name in VIEWS:
            return _lazy_view(self, name)
        return object.__getattribute__(self, name)

    def __setattr__(self, name: str, value: object) -> None:
        if name not in ("admin_site", "model", "opts"):
            _real(type(self))  # the import calls replace_stand_ins()
        object.__setattr__(self, name, value)

    def check(self, **options: Any) -> list[Any]:
        """Skip the checks: an unmodified admin is known to pass."""
        return []


def _lazy_view(stand_in: StandIn, name: str) -> Callable[..., Any]:
    cls = type(stand_in)

    def view(*args: Any, **options: Any) -> Any:
        return getattr(_real(cls), name)(stand_in, *args, **options)

    view.__module__, view.__name__, view.__qualname__ = PAGES, name, f"{cls.__name__}.{name}"
    return view


class StandInClass(MediaDefiningClass, type):
    """A metaclass for themes and projects that subclass or change `type(registered_admin)`."""

    def __new__(cls, name: str, bases: tuple[type, ...], members: dict[str, Any]) -> Any:
        if bases == (StandIn,):
            return super().__new__(cls, name, bases, members)
        return type(name, tuple(map(_real, bases)), members)

    def __call__(cls, *args: Any, **options: Any) -> Any:
        if _has_any_page():
            return _real(cls)(*args, **options)
        stand_in: Any = RestrictedAdmin(*args, **options)
        stand_in.__class__ = cls
        _stand_ins.append(stand_in)
        return stand_in

    def __getattribute__(cls, name: str) -> Any:
        return super().__getattribute__(name) if name == "__name__" else getattr(_real(cls), name)

    def __setattr__(cls, name: str, value: object) -> None:
        setattr(_real(cls), name, value)

    def __delattr__(cls, name: str) -> None:
        delattr(_real(cls), name)

"""The URLs of the pages. The URLconf needs them before a page is imported."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any

from django.http import HttpRequest
from django.urls import URLPattern, path, register_converter
from django.urls.converters import IntConverter
from django.views.decorators.gzip import gzip_page

from .permissions import RestrictedAdmin

ACTIONS = (
    "redrive", "reopen", "purge", "run_now", "reschedule", "cancel", "release", "activate",
    "discard", "prune",
)  # fmt: skip
"""The keys of MESSAGE_ACTIONS."""


class SequenceNumberConverter(IntConverter):
    """A sequence number, which can be negative if another program wrote it."""

    regex = "-?[0-9]+"


register_converter(SequenceNumberConverter, "mqlite_id")


def _guarded(admin: Any, view: Callable[..., Any]) -> Callable[..., Any]:
    """Pass a view's requests through BaseAdmin.answer(), without importing that at startup."""

    @wraps(view)
    def guarded(request: HttpRequest, *args: Any, **options: Any) -> Any:
        return admin.answer(request, partial(view, request, *args, **options))

    return guarded


def _view(admin: Any, view: Callable[..., Any]) -> Callable[..., Any]:
    return _guarded(admin, admin.admin_site.admin_view(view))


def standard_urls(admin: Any) -> list[URLPattern]:
    urls = RestrictedAdmin.get_urls(admin)
    for url in urls:
        url.callback = _guarded(admin, url.callback)
    return urls


def queue_urls(admin: Any) -> list[URLPattern]:
    # Compressed, because the page of a project with many queues fetches it every few seconds.
    tables = _view(admin, gzip_page(admin.overview_tables))
    name, view = "django_mqlite_queue", partial(_view, admin)
    return [
        path("overview/", tables, name=f"{name}_overview"),
        path("<object_id>/pause/", view(admin.pause_view), name=f"{name}_pause"),
        path("<object_id>/resume/", view(admin.resume_view), name=f"{name}_resume"),
        path("<object_id>/key-limits/", view(admin.key_limits_view), name=f"{name}_key_limits"),
    ]


def task_urls(admin: Any) -> list[URLPattern]:
    name, view = "django_mqlite_task", partial(_view, admin)
    return [
        path("", view(admin.changelist_view), name=f"{name}_changelist"),
        path("<path:object_id>/change/", view(admin.change_view), name=f"{name}_change"),
        path("<path:object_id>/run/", view(admin.run_view), name=f"{name}_run"),
    ]


def message_urls(admin: Any) -> list[URLPattern]:
    name, view = f"{admin.opts.app_label}_{admin.opts.model_name}", partial(_view, admin)
    act, extend = view(admin.act), view(admin.extension_view)
    return [
        *(
            path(f"<mqlite_id:id>/{action}/", act, {"name": action}, name=f"{name}_{action}")
            for action in ACTIONS
        ),
        path("<mqlite_id:id>/body/", view(admin.body), name=f"{name}_body"),
        path("<mqlite_id:id>/edit/", view(admin.edit), name=f"{name}_edit"),
        path("<mqlite_id:id>/apps/<label>/<name>/", extend, name=f"{name}_extension"),
    ]


def enqueue_urls(admin: Any) -> list[URLPattern]:
    name = f"{admin.opts.app_label}_{admin.opts.model_name}_enqueue"
    return [path("enqueue/", _view(admin, admin.enqueue), name=name)]

"""The URLs of the pages. The URLconf needs them before a page is imported."""

from typing import Any

from django.urls import URLPattern, path, register_converter
from django.urls.converters import IntConverter
from django.views.decorators.gzip import gzip_page

from .permissions import RestrictedAdmin

ACTIONS = (
    "redrive", "purge", "run_now", "reschedule", "cancel", "release", "activate", "discard", "prune"
)  # fmt: skip
"""The keys of MESSAGE_ACTIONS."""


class SequenceNumberConverter(IntConverter):
    """A sequence number, which can be negative if another program wrote it."""

    regex = "-?[0-9]+"


register_converter(SequenceNumberConverter, "mqlite_id")


def standard_urls(admin: Any) -> list[URLPattern]:
    return RestrictedAdmin.get_urls(admin)


def queue_urls(admin: Any) -> list[URLPattern]:
    # Compressed, because the page of a project with many queues fetches it every few seconds.
    tables = admin.admin_site.admin_view(gzip_page(admin.overview_tables))
    return [path("overview/", tables, name="django_mqlite_queue_overview")]


def task_urls(admin: Any) -> list[URLPattern]:
    name, view = "django_mqlite_task", admin.admin_site.admin_view
    return [
        path("", view(admin.changelist_view), name=f"{name}_changelist"),
        path("<path:object_id>/change/", view(admin.change_view), name=f"{name}_change"),
        path("<path:object_id>/run/", view(admin.run_view), name=f"{name}_run"),
    ]


def message_urls(admin: Any) -> list[URLPattern]:
    name, view = f"{admin.opts.app_label}_{admin.opts.model_name}", admin.admin_site.admin_view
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
    return [path("enqueue/", admin.admin_site.admin_view(admin.enqueue), name=name)]

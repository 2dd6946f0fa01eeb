"""The permissions of the admin pages, and the rows that a project's subclasses hide."""

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.core.exceptions import EmptyResultSet
from django.db.models import Model, QuerySet
from django.http import HttpRequest

from ..handlers.known_tasks import KnownTask
from ..handlers.lists import list_function_of
from ..models import Queue, Subscription
from ..tenants.schemas import current_schema


class RestrictedAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    """An admin that only shows rows, and only those that the project does not hide."""

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Require the view permission; Django would also accept the change permission."""
        return self.may(request, f"view_{self.opts.model_name}")

    def may(self, request: HttpRequest, codename: str) -> bool:
        """Return True if the user has this permission of the app. No user of a tenant has one."""
        return not current_schema() and request.user.has_perm(f"{self.opts.app_label}.{codename}")

    def has_module_permission(self, request: HttpRequest) -> bool:
        """List no page inside a tenant of django-tenants: queues, workers and keys are shared."""
        return not current_schema() and super().has_module_permission(request)

    def every_row(self) -> QuerySet[Any]:
        """Return the rows that get_queryset() returns unless the project restricts them."""
        rows: QuerySet[Any] = self.model.objects.all()
        return rows

    def is_restricted(self, request: HttpRequest) -> bool:
        """Return whether the project's get_queryset() may leave out rows, such as other users'.

        It may if it reads the ids with another SQL statement than that of every row.
        """
        try:
            return _select_ids(self.get_queryset(request)) != _select_ids(self.every_row())
        except EmptyResultSet:
            return True

    @property
    def checks_each_row(self) -> bool:
        """True if the project overrides has_view_permission(), which may then hide any row."""
        return _checks_each_row(self)

    def hides_rows(self, request: HttpRequest) -> bool:
        """Return whether the project may hide rows, so that totals would reveal them."""
        return self.checks_each_row or self.is_restricted(request)

    def may_view_every_row(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and not self.hides_rows(request)

    def admin_of(self, model: type[Model]) -> Any:
        """Return the site's admin of a model, or None if the project has not registered it."""
        is_registered = self.admin_site.is_registered(model)
        return self.admin_site.get_model_admin(model) if is_registered else None

    def visible_rows(self, request: HttpRequest, model: type[Queue | Subscription]) -> list[Any]:
        """Return the rows that the site's admin of a small model does not hide from the user.

        The permission to view that model is needed only if the project checks it for each row.
        """
        if (other := self.admin_of(model)) is None:
            return list(model.objects.all())
        rows = other.get_queryset(request)
        if not _checks_each_row(other):
            return list(rows)
        return [row for row in rows if other.has_view_permission(request, row)]

    def queue_names(self, request: HttpRequest) -> list[str]:
        """Return the names of the queues that the site's admin of queues shows to the user."""
        return sorted(queue.name for queue in self.visible_rows(request, Queue))

    def task_queues(self, request: HttpRequest, tasks: Iterable[KnownTask]) -> list[str]:
        """Return queue_names() and the queues of bulk tasks, which may not have been created yet.

        Those are left out if the project hides queues, because only a row can be tested for that.
        """
        names = self.queue_names(request)
        missing = {task.queue for task in tasks if list_function_of(task.function)} - {*names}
        return names if missing and self.may_hide_queues(request) else [*names, *missing]

    def may_hide_queues(self, request: HttpRequest) -> bool:
        if (queues := self.admin_of(Queue)) is None:
            return False
        return not isinstance(queues, RestrictedAdmin) or queues.hides_rows(request)


def _checks_each_row(model_admin: admin.ModelAdmin[Any]) -> bool:
    method = getattr(model_admin.has_view_permission, "__func__", None)
    return method not in (RestrictedAdmin.has_view_permission, admin.ModelAdmin.has_view_permission)


def _select_ids(rows: QuerySet[Any]) -> tuple[str, tuple[Any, ...]]:
    """Return the statement that selects the ids of these rows, without an order."""
    ids = rows.values("pk")
    return (ids if ids.query.is_sliced else ids.order_by()).query.sql_with_params()

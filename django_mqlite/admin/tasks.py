"""Admin of tasks: the runs, failures and times of each task function."""

from typing import Any

from django.contrib.admin.utils import quote
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext_lazy as _

from ..handlers import get_known_tasks
from ..handlers.known_tasks import KnownTask
from ..models import Task
from .model_admin import BaseAdmin

KEY_PREFIX = "task:"


class TaskAdmin(BaseAdmin):
    """The tasks that have run or that the project's code defines."""

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Exclude the rows of the same table that are not about tasks."""
        return super().get_queryset(request).filter(key__startswith=KEY_PREFIX)

    def every_row(self) -> QuerySet[Any]:
        return Task.objects.filter(key__startswith=KEY_PREFIX)

    def has_run_permission(self, request: HttpRequest, obj: Task | None = None) -> bool:
        """Return whether the user may enqueue the task, with arguments of their choice."""
        return self.holds(request, "run_task")

    def row(self, path: str) -> Task:
        """Return the object that stands for a task in permission checks and in the admin log."""
        return Task(key=f"{KEY_PREFIX}{path}")

    def task_url(self, path: str, name: str = "change") -> str:
        """Return the URL of a task's page, or of another view of the task."""
        return self.url(name, quote(path))

    def runnable_task(self, request: HttpRequest, path: str) -> KnownTask | None:
        """Return the task if this process knows it, and the user may view and run it."""
        row = self.row(path)
        if not (self.has_view_permission(request, row) and self.has_run_permission(request, row)):
            return None
        task = get_known_tasks().get(path)
        return task if task and task.queue in self.queue_names(request) else None

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show every task."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        return self.render(request, "page", title=_("Tasks"), is_list=True)

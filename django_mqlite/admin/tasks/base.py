"""The part of the admin of tasks that its form needs too."""

from ...models import Task
from ..base import BaseAdmin

KEY_PREFIX = "task:"


class BaseTaskAdmin(BaseAdmin):
    def row(self, path: str) -> Task:
        """Return the object that stands for a task in permission checks and in the admin log."""
        return Task(key=f"{KEY_PREFIX}{path}")

    def task_url(self, path: str, name: str = "change") -> str:
        """Return the URL of a task's page, or of another view of the task."""
        return self.url(name, path)

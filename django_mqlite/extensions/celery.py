"""The hooks that only the Celery app implements."""

from collections.abc import Callable, Collection, Iterable
from typing import Any, cast

from ..message import CELERY
from ..recurrence import Schedule
from . import extensions
from .base import TaskKind


class CeleryHooks(TaskKind):
    """The behavior of a project without the app, whose extension is a subclass."""

    label = "mqlite_celery"
    content_type = CELERY

    def created_queues(self, using: str) -> set[str]:
        """Query the queues that it has created on first use. Workers serve the tasks in them."""
        return set()

    def function_named(self, name: str) -> Callable[..., Any] | None:
        """Return the function of a known task whose name is not an import path."""
        return None

    def schedules(self) -> Iterable[Schedule]:
        """Return the schedules that it declares, each with its `enqueue_call`."""
        return ()

    def import_errors(self) -> Iterable[Exception]:
        """Return the errors of the modules with its tasks or schedules that are broken."""
        return ()

    def messages_of_ids(
        self, using: str, ids: Collection[str]
    ) -> Iterable[tuple[int, str, str, str]]:
        """Find tasks whose ids are not message ids; return (number, id, state, queue) in order."""
        return ()

    def expected_error(self, using: str, id: int) -> str | None:
        """Return the class of the error with which a task failed, if its message was completed."""
        return None

    def count_retries(self, using: str, queue: str) -> int:
        """Count the scheduled messages without a delivery that repeat a failed task."""
        return 0

    def progress_bar(self, result: Any, token: Any) -> Any:
        """Return a ProgressToken or a final Report, or None for the result of another app."""
        return None

    def progress_report(self, token: Any) -> Any:
        """Return the Report for a token that progress_bar() has returned."""
        raise NotImplementedError

    def before_deleting_queue(self, using: str, queue: str) -> None:
        """Prepare for the deletion of a batch of the queue's messages. Runs in its transaction."""


WITHOUT_APP = CeleryHooks()


def celery_hooks() -> CeleryHooks:
    return cast(CeleryHooks, extensions.get(CeleryHooks.label, WITHOUT_APP))

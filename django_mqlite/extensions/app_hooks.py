"""The hooks that only the Celery app or only the workflows app implements.

Each class has the behavior of a project without the app, whose extension is a subclass.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from django.core.exceptions import ImproperlyConfigured
from django.db.models import Q

from ..message import CELERY
from ..recurrence import Schedule
from ..store.base.rows import MessageStatus
from . import extensions
from .base import Extension, TaskKind

if TYPE_CHECKING:
    from ..handlers import Handler
    from ..models import Message
    from ..types import BatchCounts, Explanation, RunProgress, RunWait, TaskWarning
    from ..utils.words import Words


class CeleryHooks(TaskKind):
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


class WorkflowHooks(Extension):
    label = "mqlite_workflows"

    has_runs = False

    admin_hooks: str | None = None
    """The path of a subclass of AdminHooks, which is in `admin/messages/page.py`."""

    command_hooks: str | None = None
    """The path of a subclass of CommandHooks, which is in `management/cli/hooks.py`."""

    # Workers

    def wrap_handler(self, message: Message, handler: Handler) -> Handler | None:
        """Return the handler of a task with a workflow role, or None if it cannot run here."""
        return None

    def discard_stopped(self, using: str, claimed: Sequence[Message]) -> list[Message]:
        """Discard and return the claimed children whose run was cancelled or discarded."""
        return []

    def has_started(self, message: Message) -> bool:
        """Return True if an earlier delivery has done work that the task may have to undo."""
        return False

    # Operations

    def count_within(self, using: str, ids: Sequence[int], size: int) -> int:
        """Return how many of the first messages have at most `size` bytes of steps on SQLite."""
        return len(ids)

    def wakeable_runs(self, using: str, ids: Sequence[int]) -> set[int]:
        """Return the runs among these that an event or the end of a child can wake at any time."""
        return set()

    def without_due_time(self, using: str, due: Mapping[int, int]) -> set[int]:
        """Return the discarded runs that a redrive must replay at once, given their due times."""
        return set()

    def check_new_ids(self, using: str, ids: Sequence[int]) -> None:
        """Raise RedriveRefused if one of these dead letters must keep its id."""

    def before_redrive(self, using: str, ids: Sequence[int], *, in_place: bool) -> list[int]:
        """Return the dead letters that a bulk redrive must skip. Runs in its transaction."""
        return []

    def after_redrive(self, using: str, children: Mapping[int, int]) -> None:
        """Track redriven children, given their new ids by their old. Runs in the transaction."""

    def reopening(
        self,
        using: str,
        *,
        step: str | None = None,
        force: bool = False,
        selected: Iterable[int] = (),
    ) -> Any:
        """Return the Operation of reopen(). A caller that bypasses select() passes `selected`."""
        raise ImproperlyConfigured("reopen() needs 'django_mqlite.workflows' in INSTALLED_APPS.")

    def on_edit(self, using: str, id: int, copy: Message, *, has_moved_on: bool) -> None:
        """Put the edited copy of dead letter `id` in its place, or raise ValueError.

        Runs in the edit's transaction. `has_moved_on` is the answer of before_redrive().
        """

    def before_purge(self, using: str, ids: Sequence[int]) -> None:
        """Finish the work that the sweep could not do without these messages."""

    def on_purge(self, using: str, ids: Sequence[int]) -> None:
        """Remove what it has stored about these messages. Runs in the deletion's transaction."""

    # Queries and advice

    def batch_of(self, message: Message) -> Any:
        """Return the `batch` of the message's result, or None."""
        return None

    def progress_of(self, message: Message) -> RunProgress | None:
        """Return the progress of a run or a batch; None for another message."""
        return None

    def incomplete_batches(self, using: str, ids: Collection[int]) -> Mapping[int, BatchCounts]:
        """Return the counts of the batches among these with a member that has not succeeded."""
        return {}

    def runs_condition(self, reason: str, event: str = "") -> Q:
        """Return the condition for the runs that wait for `event`, or else for this reason.

        An index serves it, unless the reason is "all".
        """
        return Q(pk__in=[])

    def containing(self, text: str) -> Q:
        """Return the condition for the messages that need a row of its tables with this text."""
        return Q(pk__in=[])

    def mentioning(self, using: str, ids: Sequence[int], words: Words) -> set[int]:
        """Return those of the runs that need a row of its tables with these words."""
        return set()

    def waits_of(
        self, using: str, quotes: Mapping[int, Callable[[str], str]]
    ) -> Mapping[int, RunWait]:
        """Return what the runs among these scheduled or deferred messages wait for."""
        return {}

    def count_timed_waits(self, using: str, *, limit: int) -> Mapping[str | None, int]:
        """Count the first runs that await an event: by queue if scheduled, or else under None."""
        return {}

    def explain(
        self,
        using: str,
        message: MessageStatus,
        usual: Explanation,
        *,
        now: int,
        reaper_runs: bool,
    ) -> Explanation:
        """Return the explanation of the message: `usual`, or a better one."""
        return usual

    def warnings(self, using: str, id: int | None = None) -> Iterable[TaskWarning]:
        """Return the warnings about all runs, or about this one."""
        return ()

    def retry_refusal(self, letter: Message) -> str:
        """Return why a retry of the dead letter would fail at once, and what to do; or ""."""
        return ""

    def can_redrive_any(self, using: str, ids: Sequence[int]) -> bool:
        """Return False if it is known that a bulk redrive would skip all of these dead letters."""
        return True

    def retry_advice(self, using: str, ids: Sequence[int]) -> list[str]:
        """Return how to finish the work of dead letters for which a bulk redrive is not enough."""
        return []

    def discard_warnings(self, using: str, ids: Sequence[int]) -> list[str]:
        """Return what is left undone if these messages are discarded or deleted."""
        return []


WITHOUT_CELERY, WITHOUT_WORKFLOWS = CeleryHooks(), WorkflowHooks()


def celery_hooks() -> CeleryHooks:
    return cast(CeleryHooks, extensions.get(CeleryHooks.label, WITHOUT_CELERY))


def workflow_hooks() -> WorkflowHooks:
    return cast(WorkflowHooks, extensions.get(WorkflowHooks.label, WITHOUT_WORKFLOWS))

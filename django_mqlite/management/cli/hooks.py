"""The hooks through which the workflows app adds to the commands."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from typing import Any

from django.utils.module_loading import import_string

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.models import Message


class CommandHooks(ABC):
    """The operations on a message with the property WORKFLOW_ROLE."""

    @abstractmethod
    def show(self, message: Message, /) -> tuple[dict[str, Any], list[str]]:
        """Return the keys and the lines that `mqlite show` adds."""

    @abstractmethod
    def send_event(self, run: Message, name: str, value: object, /, *, append: bool) -> bool:
        """Send an event to a run; return False if it is not stored. Raises ValueError."""

    @abstractmethod
    def cancel_run(self, run: Message, /) -> bool:
        """Cancel a run, and resume it for that; False if nothing has changed. Raises ValueError."""

    @abstractmethod
    def doubts_of(self, run: Message, /) -> Sequence[tuple[str, int | None]]:
        """Return the step of a run that is in doubt, once for each of its children in doubt."""

    @abstractmethod
    def resume_run(
        self,
        run: Message,
        outcome: Any,
        value: object,
        /,
        *,
        children: Collection[int] | None,
        step: str | None,
    ) -> bool:
        """Resume a run; return False if there is nothing to resume. Raises ValueError."""


def command_hooks() -> CommandHooks | None:
    path = workflow_hooks().command_hooks
    return import_string(path)() if path else None

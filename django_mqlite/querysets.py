"""The query set of messages: select calls, and change those that are selected."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Self

from asgiref.sync import sync_to_async

from .queue.support.base import MessageT
from .queue.support.orm_guards import GuardedQuerySet
from .utils.first_use import LazyModule

if TYPE_CHECKING:
    from .queue.selection import arguments, results
else:
    arguments = LazyModule("django_mqlite.queue.selection.arguments")
    results = LazyModule("django_mqlite.queue.selection.results")

__all__ = ["MessageQuerySet"]


class MessageQuerySet(GuardedQuerySet[MessageT]):
    """A selection of messages, such as `Message.objects.filter(queue="mail")`."""

    def with_arguments(self, /, **values: Any) -> Self:
        """Select the calls that have all these arguments, given by the names of their parameters.

        A call may have passed one by position or by name, or have left it at its default. Values
        are compared as they are stored: 42 does not match "42", and a model instance matches its
        primary key. If the task is not in the task modules, only arguments by name match.

        Raises TypeError for a value that no task can take and, on a task's `calls`, for a name that
        the task does not have.
        """
        return self.filter(arguments.with_arguments(self, values))

    def results(self) -> Iterator[Any]:
        """Yield the TaskResult of each call of a Django task, and skip all other messages.

        The order is that of the query set, or else oldest first. One query reads 100 results.
        """
        return results.results(self)

    async def aresults(self) -> list[Any]:
        """Return results() as a list, from async code."""
        return await sync_to_async(list)(self.results())

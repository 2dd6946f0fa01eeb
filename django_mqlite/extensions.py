"""The hooks by which an optional app extends the core, which never imports it."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from .handlers import Handler
    from .models import Message


class Extension(Protocol):
    """The part that an optional app plays in the core's operations."""

    label: str
    """The label of the app. Its tables are in the database of the queue."""

    tables: Mapping[str, tuple[str, ...]]
    """The primary key of each of its tables."""

    def handler_of(self, message: "Message", handler: "Handler") -> "Handler":
        """Return the handler of a task's message that has the property ROLE."""

    def batch_of(self, message: "Message") -> Any:
        """Return the `batch` of the result of such a message, or None."""

    def sweep(self, using: str, *, limit: int) -> int:
        """Run one batch of the app's sweep; return the number of changes. Only reads while idle."""

    def check_new_ids(self, using: str, ids: Sequence[int]) -> None:
        """Raise RedriveRefused if one of these dead letters must keep its id."""


extensions: dict[str, Extension] = {}
"""The extensions by label. An app adds its own in ready()."""

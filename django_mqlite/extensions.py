"""The hooks by which an optional app extends the core, which never imports it."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, cast

from .message.task_properties import ROLE

if TYPE_CHECKING:
    from django.http import HttpRequest, HttpResponse

    from .admin.messages.page import MessagePage
    from .handlers import Handler
    from .models import Message
    from .store.rows import MessageStatus
    from .types import Explanation
    from .verbs.inspection.explain.context import ExplainContext


class Extension(Protocol):
    """The part that an optional app plays in the core's operations.

    If it has the method `serving(worker_name, shutdown)`, each worker process runs inside the
    context manager that this returns. drain() does not.
    """

    label: str
    """The label of the app. Its tables are in the database of the queue."""

    tables: Mapping[str, tuple[str, ...]]
    """The primary key of each of its tables."""

    def sweep(self, using: str, *, limit: int) -> int:
        """Run one batch of the app's sweep; return the number of changes. Only reads while idle."""


class RoleExtension(Extension, Protocol):
    """An optional app that also handles the messages with the property ROLE."""

    def handler_of(self, message: "Message", handler: "Handler") -> "Handler":
        """Return the handler of a task's message that has the property ROLE."""

    def batch_of(self, message: "Message") -> Any:
        """Return the `batch` of the result of such a message, or None."""

    def check_new_ids(self, using: str, ids: Sequence[int]) -> None:
        """Raise RedriveRefused if one of these dead letters must keep its id."""

    def before_redrive(self, using: str, ids: Sequence[int], *, in_place: bool) -> list[int]:
        """Return the dead letters that a bulk redrive must skip. Runs in its transaction."""

    def before_purge(self, using: str, ids: Sequence[int]) -> None:
        """Finish the work that the sweep could not do without these dead letters."""

    def send_event(self, run: "Message", name: str, value: object, *, append: bool) -> bool:
        """Send an event to a run; return False if it is not stored. Raises ValueError."""

    def cancel_run(self, run: "Message") -> bool:
        """Cancel a run; return False if nothing has changed. Raises ValueError."""

    def explain(
        self, using: str, message: "MessageStatus", context: "ExplainContext", usual: "Explanation"
    ) -> "Explanation":
        """Return the explanation of a message with the property ROLE: `usual`, or a better one."""

    def show(self, message: "Message") -> tuple[dict[str, Any], list[str]]:
        """Return the keys and the lines that `mqlite show` adds for such a message."""

    def admin_panel(
        self, model_admin: "MessagePage", request: "HttpRequest", message: "Message"
    ) -> dict[str, Any]:
        """Return the context that the page of such a message adds; `panel` names a template."""

    def admin_view(
        self, model_admin: "MessagePage", request: "HttpRequest", id: int, name: str
    ) -> "HttpResponse":
        """Answer a request for `model_admin.url("extension", id, label, name)`."""


extensions: dict[str, Extension] = {}
"""The extensions by label. An app adds its own in ready()."""


def role_extensions() -> list[RoleExtension]:
    """Return the extensions that handle the messages with the property ROLE."""
    return [cast(RoleExtension, app) for app in extensions.values() if hasattr(app, "handler_of")]


def extensions_of(message: "Message") -> list[RoleExtension]:
    """Return role_extensions() if the message has the property ROLE, and otherwise none."""
    has_role = isinstance(message.properties, dict) and ROLE in message.properties
    return role_extensions() if has_role else []

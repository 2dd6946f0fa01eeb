"""Support for Django's `loaddata`.

On PostgreSQL, it sets the sequence to the highest stored id, so the ids of deleted messages would
be used again. Other connections see that at once, so a repair after the commit would be too late.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Self

from django.core.management.color import no_style
from django.db import connections

from ...store.base.connection_state import state_of
from ...store.database import ids
from ...store.database.ids import without_sequence_reset
from ...transactions.django_internals import commit_hooks
from ...utils.foreign_code import own_wrapper

if TYPE_CHECKING:
    from ...models import Message


def keep_ids(sender: Any, *, raw: bool, using: str, **_: Any) -> None:
    """Replace the reset of the sequence that follows a raw save. A receiver of pre_save."""
    connection = connections[using]
    if raw and connection.vendor == "postgresql" and not state_of(connection).keeps_ids:
        state_of(connection).keeps_ids = True
        resets = connection.ops.sequence_reset_sql(no_style(), [sender])
        # It goes first, because execute_wrapper() removes the last one when its block ends.
        connection.execute_wrappers.insert(0, own_wrapper(partial(_replace_reset, resets)))


def _replace_reset(resets: list[str], execute: Callable[..., Any], sql: Any, *rest: Any) -> Any:
    return execute(without_sequence_reset(sql, resets), *rest)


def reserve_ids(using: str, newest: int) -> None:
    """Make new messages get ids above `newest`, because a loaded row refers to that id."""
    ids.reserve_ids(connections[using], newest)


def reserve_original_id(*, instance: Any, raw: bool, using: str, **_: Any) -> None:
    """Keep a loaded deduplication key from naming a new message. A receiver of pre_save."""
    if raw:
        reserve_ids(using, instance.message)


def has_table(using: str, table: str) -> bool:
    """Return whether the database has the table."""
    return table in connections[using].introspection.table_names()


class Load(ABC):
    """An optional app's view of the raw saves of one `loaddata`, or of another transaction."""

    table: ClassVar[str]
    """The name of the app's table."""

    def __init__(self, using: str) -> None:
        self.using = using
        self.is_open = True
        self._has_table = has_table(using, self.table)

    def __call__(self) -> None:
        """Finish the load, once. As a commit hook, a load is forgotten after a rollback."""
        if self.is_open:
            self.is_open = False
            self.finish()

    @classmethod
    def current(cls, using: str) -> Self | None:
        """Return the load in progress or a new one; None without a transaction or the table."""
        connection = connections[using]
        if not connection.in_atomic_block:
            return None
        hooks = commit_hooks(connection)
        load = next((hook for hook in hooks if isinstance(hook, cls) and hook.is_open), None)
        if load is None:
            connection.on_commit(load := cls(using))
            vars(connection)["check_constraints"] = partial(_finish_loads, connection)
        return load if load._has_table else None

    @abstractmethod
    def add_message(self, message: Message) -> None:
        """Note a message that is about to be saved."""

    @abstractmethod
    def finish(self) -> None:
        """Act on the loaded rows, after the last one was saved."""


def _finish_loads(connection: Any, table_names: list[str] | None = None) -> None:
    """Replace check_constraints() once. `loaddata` sends no signal, but ends with that call."""
    del connection.check_constraints
    for hook in commit_hooks(connection):
        if isinstance(hook, Load):
            hook()
    connection.check_constraints(table_names)

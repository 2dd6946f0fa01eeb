"""End the head of an ordering group in the caller's transaction without waiting for the group."""

from functools import partial
from typing import TYPE_CHECKING

from django.db import OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...store.base.rows import OrderingGroup
from ...transactions import after_commit, is_lock_timeout, short_lock_waits, write_transaction
from ...transactions.notifier import notify_after_commit

if TYPE_CHECKING:
    from ...models import Message


def end_without_waiting(connection: BaseDatabaseWrapper, message: Message, *, now: int) -> None:
    """Prepare the completion or rejection of the message, so that it does not wait for its group.

    The caller may hold a row of the project that the holder of the group waits for, which would be
    a deadlock. If the group is in use, the next message becomes its head after the commit.
    """
    if message.line is None:
        return
    group = OrderingGroup(message.queue, message.line)
    if not for_connection(connection).groups.lock_or_pass_group(group, message.id, now=now):
        after_commit(connection.alias, partial(_promote_first, connection.alias, group))


def _promote_first(using: str, group: OrderingGroup) -> None:
    """Give the group a head, or leave that to the reaper if a long transaction holds the group."""
    try:
        with short_lock_waits(using), write_transaction(using) as (connection, _):
            if for_connection(connection).groups.promote_first(group, wait=True):
                notify_after_commit(connection)
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise

"""Look up the sequence numbers of messages that are given by a message id, such as a task's id."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

from django.db.backends.base.base import BaseDatabaseWrapper

from ...extensions.app_hooks import celery_hooks
from ...types import State
from ...utils.foreign_code import safe_repr
from ...utils.formatting import first_names
from ...utils.validation import checked_id, checked_text
from ..lookup import with_own_ids
from .batches import BATCH

MAX_LISTED = 10


def sequence_number(
    connection: BaseDatabaseWrapper,
    id: object,
    states: Collection[str] = tuple(State),
    queue: str | None = None,
) -> int | None:
    """Return the number as sequence_numbers() does, or None for an unknown message id."""
    numbers = sequence_numbers(connection, [_checked(id, "id")], states, queue)
    return numbers[0] if numbers else None


def sequence_numbers(
    connection: BaseDatabaseWrapper, ids: object, states: Collection[str], queue: str | None = None
) -> list[int]:
    """Return sequence numbers without duplicates, in the given order.

    An int is a sequence number. A str is a message id, even if it consists of digits; it is left
    out unless a message in one of `states` and in `queue` has it. Raises ValueError if several do.
    The id of a task whose retries are separate messages stands for the newest such message.
    """
    if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
        raise TypeError(f"ids must be a sequence of ints or message ids, not {safe_repr(ids)}")
    given = dict.fromkeys(_checked(id, "each of ids") for id in ids)
    numbers = _look_up(connection, _storable(given), states, queue)
    resolved = (numbers.get(id) if isinstance(id, str) else id for id in given)
    return list(dict.fromkeys(number for number in resolved if number is not None))


def _checked(id: object, name: str) -> int | str:
    if isinstance(id, bool) or not isinstance(id, int | str):
        raise TypeError(f"{name} must be an int or a message id as a str, not {safe_repr(id)}")
    return id if isinstance(id, str) else checked_id(id)


def _storable(ids: Iterable[int | str]) -> list[str]:
    """Return the message ids, except those that no message can have, such as one with NUL."""
    message_ids = []
    for id in ids:
        if isinstance(id, str):
            with suppress(ValueError):
                message_ids.append(checked_text(id, "id"))
    return message_ids


def _look_up(
    connection: BaseDatabaseWrapper,
    message_ids: Sequence[str],
    states: Collection[str],
    queue: str | None,
) -> dict[str, int]:
    matches: dict[str, dict[int, str]] = defaultdict(dict)
    for start in range(0, len(message_ids), BATCH):
        batch = message_ids[start : start + BATCH]
        for number, message_id, its_queue in with_own_ids(connection.alias, batch, states, queue):
            matches[message_id][number] = its_queue
        if others := set(batch) - matches.keys():
            matches |= _messages_of_tasks(connection, others, states, queue)
    for message_id, queues in matches.items():
        if len(queues) > 1:
            names = [f"#{number} of {name}" for number, name in queues.items()]
            listed = first_names(names, MAX_LISTED)
            raise ValueError(
                f"Several messages have the message id {message_id!r}: {listed}. Pass a sequence "
                "number."
            )
    return {message_id: min(queues) for message_id, queues in matches.items()}


def _messages_of_tasks(
    connection: BaseDatabaseWrapper,
    ids: Collection[str],
    states: Collection[str],
    queue: str | None,
) -> dict[str, dict[int, str]]:
    """Return the newest message of each task."""
    return {
        id: {number: its_queue}
        for number, id, state, its_queue in celery_hooks().messages_of_ids(connection.alias, ids)
        if state in states and queue in (None, its_queue)
    }

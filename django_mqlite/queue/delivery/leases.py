"""Renew leases, release them by hand, and validate the leases and outcomes that callers pass."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from ...signals import send_released_after_commit
from ...store import for_connection
from ...timing import MAX_DURATION_MS, Duration, moment
from ...transactions import beside_callers_transaction, would_hold_rows, write_transaction
from ...types import UNFINISHED, WORKER_TOKEN, Abandonment, Completion, Lease, Outcome, fingerprint
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_id, checked_integer, checked_text
from ..support.base import checked_connection, get_model, lock_ms
from ..support.decorator import operation
from ..support.message_ids import sequence_number

if TYPE_CHECKING:
    from ...models import Message


def renew_free(
    connection: BaseDatabaseWrapper,
    leases: Sequence[Lease],
    *,
    now: int,
    lock_duration: int | None,
    at_least: int,
) -> dict[Lease, int]:
    """Renew the leases whose rows are not in use; return the deadlines of all that are held."""
    store = for_connection(connection)
    in_use = store.leases.leases_in_use(leases)
    free = [lease for lease in leases if lease not in in_use]
    renewed = store.leases.renew(free, now=now, lock_duration=lock_duration, at_least=at_least)
    return renewed | {
        lease: until
        for lease, until in in_use.items()
        if until > (0 if lease.lock_token.startswith(WORKER_TOKEN) else now)
    }


def refuse_iterator(values: object, name: str) -> None:
    """Raise TypeError for an iterator, which would be empty when it is read again."""
    if isinstance(values, Iterator):
        raise TypeError(f"{name} must be a list, not {safe_repr(values)}")


def renew_many(
    using: str, messages: Sequence[Message], lock_duration: Duration | None, **options: Any
) -> list[bool]:
    check_messages(using, messages)
    leases = [lease for message in messages if (lease := message.lease)]
    until = renew_leases(using, leases, lock_duration, **options)
    for message in messages:
        if message.lease in until:
            message.locked_until = moment(until[message.lease])
    return [message.lease in until for message in messages]


@operation(retries=True)
def renew_leases(
    using: str,
    leases: Sequence[Lease],
    lock_duration: Duration | None = None,
    *,
    at_least_ms: int = 0,
    wait: bool = True,
) -> dict[Lease, int]:
    """Renew leases without their messages; return the deadlines of those still held.

    On PostgreSQL this is not part of the caller's transaction, which would hold the rows.
    """
    refuse_iterator(leases, "leases")
    lock_duration_ms = lock_ms(lock_duration)
    at_least_ms = checked_integer(at_least_ms, "at_least_ms", minimum=0, maximum=MAX_DURATION_MS)
    if not isinstance(wait, bool):
        raise TypeError(f"wait must be a bool, not {safe_repr(wait)}")

    def renew(leases: Sequence[Lease]) -> dict[Lease, int]:
        with write_transaction(using) as (connection, now):
            store = for_connection(connection)
            write = store.leases.renew if wait else partial(renew_free, connection)
            return write(leases, now=now, lock_duration=lock_duration_ms, at_least=at_least_ms)

    if not would_hold_rows(using):
        return renew(leases)
    until = {}
    with suppress(Error), beside_callers_transaction(using):
        until = renew(leases)
    # The others are lost, or the caller's transaction holds their rows already.
    others = [lease for lease in leases if lease not in until]
    return until | renew(others) if others else until


def release(using: str, model: type[Message], id: int | str, *, seen: str, reason: str) -> bool:
    number = sequence_number(checked_connection(using), id, UNFINISHED)
    reason = checked_text(reason, "reason")
    if not isinstance(seen, str):
        raise TypeError(f"seen must be a str, not {safe_repr(seen)}")
    if number is None:
        return False
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        lease = store.leases.held_lease(number)
        if lease is None or fingerprint(lease.lock_token) != seen:
            return False
        released = store.leases.release_lease(lease, reason=reason, now=now)
        send_released_after_commit(using, released, sender=model, now=now, reason=reason)
    return bool(released)


def check_messages(using: str, messages: Sequence[Message]) -> None:
    model, databases = get_model("Message"), (None, using)
    if not isinstance(messages, Sequence) or not all(
        isinstance(message, model) for message in messages
    ):
        raise TypeError(f"messages must be a list of claimed messages, not {safe_repr(messages)}")
    for message in messages:
        if message._state.db not in databases:
            raise ValueError(
                f"{message} is in database {message._state.db!r}: use "
                f"Message.objects.db_manager({message._state.db!r})"
            )


def checked_leases(leases: object) -> list[Lease]:
    """Return the leases with plain values; raise TypeError or ValueError for anything else."""
    if isinstance(leases, str | bytes) or not isinstance(leases, Sequence):
        raise TypeError(f"leases must be a list of Lease, not {safe_repr(leases)}")
    return [_checked_lease(lease) for lease in leases]


def _checked_lease(lease: object) -> Lease:
    if not isinstance(lease, Lease):
        raise TypeError(f"each of leases must be a Lease, not {safe_repr(lease)}")
    return Lease(
        checked_text(lease.queue, "the queue of each of leases", min_length=0),
        checked_id(lease.id, "the id of each of leases"),
        checked_text(lease.lock_token, "the lock token of each of leases", min_length=0),
    )


def check_outcome(outcome: object) -> None:
    """Raise TypeError or ValueError unless the value is an outcome that can be stored."""
    if not isinstance(outcome, Outcome):
        raise TypeError(
            "outcome must be a Completion, an Abandonment, a Rejection or a Deferral, not "
            f"{safe_repr(outcome)}"
        )
    if isinstance(outcome, Abandonment) and outcome.delay_ms is not None:
        _check_ms(outcome.delay_ms, "outcome.delay_ms")
    if isinstance(outcome, Completion) and outcome.retain_ms is not None:
        _check_ms(outcome.retain_ms, "outcome.retain_ms")
    if isinstance(outcome, Completion) and outcome.result is not None:
        try:
            json.loads(outcome.result)
        except TypeError, ValueError:
            raise ValueError("outcome.result must be None or a JSON text") from None


def _check_ms(value: object, name: str) -> None:
    checked_integer(value, name, minimum=0, maximum=MAX_DURATION_MS)

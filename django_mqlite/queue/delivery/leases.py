"""Renew leases, and release them by hand."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from ...signals import send_released_after_commit
from ...store import for_connection
from ...timing import MAX_DURATION_MS, Duration, moment
from ...transactions import beside_callers_transaction, would_hold_rows, write_transaction
from ...types import UNFINISHED, WORKER_TOKEN, Lease, fingerprint
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_integer, checked_text
from ..support.base import MessageT, Operations, lock_ms
from ..support.decorator import async_twin, operation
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


class LeaseOperations(Operations[MessageT]):
    @operation
    def renew_many(
        self,
        messages: Sequence["Message"],
        lock_duration: Duration | None = None,
        *,
        at_least_ms: int = 0,
        wait: bool = True,
    ) -> list[bool]:
        """Renew the leases in one statement; return for each whether it was still held.

        The new lease lasts `lock_duration` (timedelta or seconds) from now, by default the queue's,
        and is stored in `locked_until`. A lease is never shortened, and an expired one of claim()
        is never renewed. Repeating the call renews again. Unless `wait`, a message that another
        transaction holds keeps its deadline. Raises ValueError for messages of another database.
        """
        self._check_messages(messages)
        leases = [lease for message in messages if (lease := message.lease)]
        until = self.renew_leases(leases, lock_duration, at_least_ms=at_least_ms, wait=wait)
        for message in messages:
            if message.lease in until:
                message.locked_until = moment(until[message.lease])
        return [message.lease in until for message in messages]

    arenew_many = async_twin(renew_many)

    @operation(retries=True)
    def renew_leases(
        self,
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
        at_least_ms = checked_integer(
            at_least_ms, "at_least_ms", minimum=0, maximum=MAX_DURATION_MS
        )
        if not isinstance(wait, bool):
            raise TypeError(f"wait must be a bool, not {safe_repr(wait)}")

        def renew(leases: Sequence[Lease]) -> dict[Lease, int]:
            with write_transaction(self.database) as (connection, now):
                store = for_connection(connection)
                write = store.leases.renew if wait else partial(renew_free, connection)
                return write(leases, now=now, lock_duration=lock_duration_ms, at_least=at_least_ms)

        if not would_hold_rows(self.database):
            return renew(leases)
        until = {}
        with suppress(Error), beside_callers_transaction(self.database):
            until = renew(leases)
        # The others are lost, or the caller's transaction holds their rows already.
        others = [lease for lease in leases if lease not in until]
        return until | renew(others) if others else until

    @operation(retries=True)
    def release(self, id: int | str, *, seen: str, reason: str = "released manually") -> bool:
        """End a lease, so that the message can be delivered again at once.

        `seen` is the `lease_fingerprint` that the operator saw. If the message has no lease or
        another one by now, return False and change nothing.

        The delivery counts: at its delivery limit the message becomes a dead letter. `reason` is
        recorded in `errors`. The previous holder gets LockLost when it settles the message.
        """
        number, using = sequence_number(self.connection, id, UNFINISHED), self.database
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
            send_released_after_commit(using, released, sender=self.model, now=now, reason=reason)
        return bool(released)

    arelease = async_twin(release)

    def _check_messages(self, messages: Sequence["Message"]) -> None:
        model, databases = self.model._meta.concrete_model or (), (None, self.database)
        if not isinstance(messages, Sequence) or not all(
            isinstance(message, model) for message in messages
        ):
            raise TypeError(
                f"messages must be a list of claimed messages, not {safe_repr(messages)}"
            )
        for message in messages:
            if message._state.db not in databases:
                raise ValueError(
                    f"{message} is in database {message._state.db!r}: use "
                    f"Message.objects.db_manager({message._state.db!r})"
                )

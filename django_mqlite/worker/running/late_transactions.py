"""Keep a transaction that a shutdown has interrupted from committing half of its work.

The interruption usually rolls it back. But code may catch that inside its atomic() block, leave the
block at `should_stop`, run in a thread of a cancelled coroutine, or be blocked. The transactions
that its cleanup begins afterwards commit as usual.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from threading import RLock, Thread, get_ident
from typing import Any, NoReturn
from weakref import WeakKeyDictionary

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from ..surroundings.handler_connections import abort_transaction, current_delivery
from .interrupts import Interruption


@dataclass(slots=True)
class Transaction:
    """The open transaction of a connection."""

    is_cleanup: bool = False
    """True if it has begun after the interruption."""
    is_ending: bool = False
    is_aborted: bool = False
    guard: RLock = field(default_factory=RLock)
    """Held at its end, so that a late abort cannot hit the next one."""


_transactions: WeakKeyDictionary[BaseDatabaseWrapper, Transaction] = WeakKeyDictionary()


def _transaction_of(connection: BaseDatabaseWrapper) -> Transaction:
    return _transactions.setdefault(connection, Transaction())


def guard_transactions() -> Callable[[], None]:
    """Raise the interruption at the end of each atomic() block that must not or cannot commit.

    Otherwise, the code would go on and report work that was undone. A patch of atomic() would miss
    the open blocks, because `with` has looked up their `__exit__`. Returns the function to undo it.
    """
    wrapper_class: Any = BaseDatabaseWrapper
    commit, set_autocommit = wrapper_class.commit, wrapper_class.set_autocommit

    def commit_unless_interrupted(connection: BaseDatabaseWrapper) -> None:
        if _must_not_commit(connection):
            try:
                connection.rollback()
            except Error:
                connection.close()
            _raise_interruption()
        commit(connection)

    def begin_or_end(connection: BaseDatabaseWrapper, *arguments: Any, **options: Any) -> None:
        with (ended := _transaction_of(connection)).guard:
            _transactions[connection] = Transaction(is_cleanup=_is_interrupted())
        if ended.is_aborted:
            with suppress(Error):
                connection.close()  # it refuses writes, so the cleanup gets a new one
        set_autocommit(connection, *arguments, **options)
        if ended.is_aborted:
            _raise_interruption()

    def restore() -> None:
        wrapper_class.commit, wrapper_class.set_autocommit = commit, set_autocommit

    wrapper_class.commit, wrapper_class.set_autocommit = commit_unless_interrupted, begin_or_end
    return restore


def _is_interrupted() -> bool:
    return (delivery := current_delivery()) is not None and delivery.is_interrupted


def _must_not_commit(connection: BaseDatabaseWrapper) -> bool:
    delivery = current_delivery()
    if connection.autocommit or delivery is None or delivery.own_queries:
        return False
    return delivery.is_interrupted and not _transaction_of(connection).is_cleanup


def _raise_interruption() -> NoReturn:
    if (delivery := current_delivery()) is not None:
        with delivery.guard:
            delivery.code.mark_cut_short()
            if delivery.code.thread == get_ident():  # a second one would abort the cleanup
                delivery.code.request_interruption(Interruption, is_final=True)
                delivery.code.take_interruption()
    raise Interruption


def end_transactions(connections: Iterable[BaseDatabaseWrapper], *, of_cleanups: bool) -> bool:
    """Start to roll back the open atomic() blocks of other threads; return whether there is one."""
    has_started = False
    for connection in connections:
        transaction = _transaction_of(connection)
        is_spared = transaction.is_ending or (transaction.is_cleanup and not of_cleanups)
        if connection.in_atomic_block and not is_spared:
            transaction.is_ending = has_started = True
            # In a thread, because a database server may be slow to cancel the query.
            Thread(target=_abort, args=[connection, transaction], daemon=True).start()
    return has_started


def _abort(connection: BaseDatabaseWrapper, transaction: Transaction) -> None:
    with transaction.guard:
        if _transaction_of(connection) is transaction and connection.in_atomic_block:
            transaction.is_aborted = True
            abort_transaction(connection)
